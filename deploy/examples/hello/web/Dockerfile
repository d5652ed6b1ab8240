ARG BASE=busybox:1.37
FROM $BASE
COPY --chmod=755 index.cgi /www/cgi-bin/
CMD ["httpd", "-f", "-v", "-h", "/www"]
