# From the archive in dist/, without sources:
#   ./build packages && docker build -t tensorhold --build-context packages=dist deploy/docker
FROM debian:13-slim
RUN useradd --uid 7070 --home-dir /var/lib/tensorhold --create-home --shell /usr/sbin/nologin tensorhold
RUN --mount=from=packages,target=/packages \
    mkdir /opt/tensorhold && \
    tar -xzf /packages/tensorhold-*-linux-"$(uname -m)".tar.gz -C /opt/tensorhold --strip-components 1 && \
    /opt/tensorhold/bin/prepare && \
    ln -s /opt/tensorhold/tensorhold /usr/local/bin/
COPY entrypoint /usr/local/bin/
USER 7070:7070
WORKDIR /var/lib/tensorhold
VOLUME /var/lib/tensorhold
EXPOSE 7070 7071 7072
HEALTHCHECK --interval=10s --timeout=5s --start-period=10m CMD ["entrypoint", "health"]
ENTRYPOINT ["entrypoint"]
CMD ["server"]
