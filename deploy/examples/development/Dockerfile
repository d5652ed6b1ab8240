FROM busybox:1.37
COPY site /www
RUN echo 1 >/www/version
CMD ["httpd", "-f", "-h", "/www"]
