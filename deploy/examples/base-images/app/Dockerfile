FROM 127.0.0.1:5001/platform/base:1
CMD ["sh", "-c", "echo shop runs on $(cat /etc/base-release) as user $(id -u)"]
