mkdir www; echo one >www/index.html; cp /usr/bin/busybox .; echo "$DOCKERFILE" >Dockerfile; commit
zlayer ship --builder buildah; see page /
echo two >www/index.html; commit
zlayer ship --builder buildah --dry-run; see page /
zlayer ship --builder buildah; see page /
