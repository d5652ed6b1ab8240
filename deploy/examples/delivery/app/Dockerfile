FROM busybox:1.37
# A real image would install these packages. This one only serves their list.
COPY requirements.txt /app/
USER 1000:1000
CMD ["httpd", "-f", "-p", "8000", "-h", "/app"]
