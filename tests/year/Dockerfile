FROM page:1
COPY release /release
RUN head -c 65536 /release >/www/digest
