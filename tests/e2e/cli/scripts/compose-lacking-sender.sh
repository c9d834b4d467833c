write_compose 'environment: {API_TOKEN: "${API_TOKEN:-}"}' 'volumes: ["./conf:/conf:ro"]'
mkdir conf; echo 1 | tee conf/{page,a.ini,b.ini}; echo API_TOKEN=first-value >.env; printf '.env\n*.ini\n' >.gitignore; commit
zlayer ship; commit
rm conf/b.ini; zlayer ship; see in_web 'echo $API_TOKEN /conf/*'
rm conf/a.ini; echo API_TOKEN= >.env; zlayer ship; see in_web 'echo $API_TOKEN /conf/*'
git clean -xfd; zlayer ship --yes; see in_web 'echo $API_TOKEN /conf/*'
