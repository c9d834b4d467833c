echo one >index.html; echo old >old.html
zlayer ship; see page /
echo two >index.html; rm old.html
zlayer ship; see page /; see page /old.html -o /dev/null
