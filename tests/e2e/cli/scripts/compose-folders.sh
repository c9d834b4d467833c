write_compose 'volumes: ["./public:/www:ro", "./uploads:/uploads"]'
mkdir public uploads; echo one >public/index.html; echo logo >uploads/logo; commit
zlayer ship; in_web 'echo photo >/uploads/photo'
echo two >public/index.html; echo new logo >uploads/logo; commit
zlayer ship; see page /; see in_web 'cat /uploads/*'
git checkout -q HEAD~ -- public; git reset -q HEAD~
zlayer ship; see page /
