FROM 127.0.0.1:9/postgres
COPY --chmod=755 serve /bin/
COPY --chmod=755 orders /www/cgi-bin/
CMD ["serve"]
