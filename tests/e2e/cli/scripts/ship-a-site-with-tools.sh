echo one >index.html; echo mkdocs >requirements.txt; echo "module site" >go.mod
echo "print(1)" >build.py
zlayer ship; see page /; see ls
