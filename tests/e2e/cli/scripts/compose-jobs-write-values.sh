write_compose 'env_file: app.env'; echo app.env >.gitignore
printf 'A=1\nOLD_TOKEN=first-value\n' >app.env.example; cp app.env.example app.env; commit
zlayer ship; commit
job() { git clone -q ~/shop ~/$1/shop; cd ~/$1/shop; }
job one; sed -i s/A=1/A=2/ app.env.example; cp app.env.example app.env; zlayer ship; see in_web 'echo $A $OLD_TOKEN'
job two; printf 'A=3\nOLD_TOKEN=second-value\n' >app.env; zlayer ship; see in_web 'echo $A $OLD_TOKEN'
job three; echo A=4 >app.env; zlayer ship; see in_web 'echo $A $OLD_TOKEN'
