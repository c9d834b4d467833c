printf 'it is $1' | zlayer secret set key --grant shop
write_shop v1 'env: {KEY: "$S:key", SESSION: "$R:session"}'; echo 'expand: true' >>shop.yaml
zlayer deploy shop.yaml
see in_web 'echo "$KEY"'; session=$(in_web 'echo "$SESSION"')
printf second | zlayer secret set key
zlayer restart shop; see in_web 'echo "$KEY"'
[ "$(in_web 'echo "$SESSION"')" = "$session" ]
see zlayer secret ls -o name
