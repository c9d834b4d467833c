write_compose 'environment: {MODE: "${MODE:-plain}", API_PASSWORD: "${API_PASSWORD}"}' 'env_file: app.env'
printf 'MODE=fast\nAPI_PASSWORD=first-value\n' >.env; printf 'A=1\nB=2\n' >app.env
zlayer ship; see in_web 'echo $MODE $API_PASSWORD $A $B'
echo API_PASSWORD=second-value >.env; echo A=3 >app.env
zlayer ship; see in_web 'echo $MODE $API_PASSWORD $A $B'
MODE=slow API_PASSWORD=first-value zlayer ship; see in_web 'echo $MODE $API_PASSWORD'
