echo one >index.html; echo mkdocs >requirements.txt; echo "module site" >go.mod
zlayer ship; see page /; see ls
