write_compose 'environment: {MODE: base}'
echo 'services: {web: {environment: {MODE: live}}}' >compose.override.yaml; commit
zlayer deploy compose.yaml; zlayer deploy compose.yaml; see in_web 'echo $MODE'
zlayer ship --yes; see in_web 'echo $MODE'
commit; git clone -q . ~/ci/shop; cd ~/ci/shop
zlayer ship; see in_web 'echo $MODE'
