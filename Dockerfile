# The image of `make native-image`, for machines without Debian 12 and the toolchain. `make push` runs it there.
# It needs a git clone.
FROM debian:12 AS build
WORKDIR /ndp
COPY --from=docker.io/mambaorg/micromamba:2 /bin/micromamba /usr/local/bin/
COPY .python-version .
COPY tools/install-deps.sh tools/install-toolchain.sh tools/
# `make push` sets it to the date, so that a cached layer does not keep outdated libraries.
ARG PACKAGES_OF
RUN tools/install-deps.sh && tools/install-toolchain.sh
COPY . .
# How many compilers run at once. The default respects the builder's processors and memory.
ARG JOBS
RUN make native-image RELEASE_TARGETS="ndp ndp-kube"
# `make push-simulator` sets it to simulator-image.
ARG IMAGE=image
RUN make -o native-image "native-$IMAGE" && cp -a "build/$IMAGE/$(dpkg --print-architecture)" /image

FROM scratch
COPY --from=build /image /
# The same settings as in deploy/image/build.py.
ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
ENV NVIDIA_VISIBLE_DEVICES=all
ENV NVIDIA_DRIVER_CAPABILITIES=compute,utility
ENV NVIDIA_DISABLE_REQUIRE=true
USER 0:0
ENTRYPOINT ["nvidia-device-plugin"]
