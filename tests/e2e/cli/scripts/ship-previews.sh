# Since 0.5.0
# Broken in 0.6.0
# Needs Node.js
# A CI job creates a preview of each branch from a fresh checkout. The site has one folder for each language, and no
# start page. A branch adds a script that no page loads.
job() { commit; (cd "$(mktemp -d -p ~)"; git clone -q ~/shop; cd shop; zlayer ship --builder buildah "$@"); }
write_site 'cp -r pages dist'
mkdir -p pages/en; echo open >pages/en/index.html; commit
zlayer ship --builder buildah; see page /en/
echo 'environments: {preview: {host: "*.preview.test"}}' >>zlayer.yaml
job
echo cart >pages/en/index.html
job --preview cart; see page /en/ -H Host:cart.preview.test
echo 'import {render} from "preact";' >pages/widget.js
job --preview widget; see page /widget.js -H Host:widget.preview.test
see page /en/
