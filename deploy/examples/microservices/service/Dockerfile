FROM busybox:1.37
COPY --chmod=755 index.cgi /www/cgi-bin/
HEALTHCHECK --interval=1s --retries=3 CMD wget -q -O /dev/null http://127.0.0.1/
CMD ["httpd", "-f", "-h", "/www"]
