# The platform team's rules for all applications: a known system, and no root.
FROM busybox:1.37
RUN echo "base 1.0" >/etc/base-release
USER 1000:1000
