#!/bin/sh
printf 'Content-Type: text/plain\r\n\r\n'
echo "$(wget -q -O - http://greeter/) in $COLOUR from $(hostname)"
