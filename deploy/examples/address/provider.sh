#!/bin/sh
# Stands in for a provider's API: reads one request, and logs it.
while read -r line && [ ${#line} -gt 1 ]; do echo "$line" >&2; done
printf 'HTTP/1.1 204 No Content\r\n\r\n'
