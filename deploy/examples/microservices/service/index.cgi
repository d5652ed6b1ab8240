#!/bin/sh
# Answers with the service's name and version. The version "broken" stands for a bad release.
[ "$VERSION" != broken ] || printf 'HTTP/1.0 500 Internal Server Error\r\n'
printf 'Content-Type: text/plain\r\n\r\n'
echo "$NAME $VERSION"
