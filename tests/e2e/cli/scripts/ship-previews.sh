# Needs Node.js
# A CI job creates a preview of each branch from a fresh checkout. The site is a single-page app whose only page is
# 200.html. A branch adds a script that no page loads.
job() { commit; (cd "$(mktemp -d -p ~)"; git clone -q ~/shop; cd shop; zlayer ship --builder buildah "$@"); }
write_site 'cp -r pages build'
sed -i 's|"vite":|"@sveltejs/adapter-static": "file:bundler", &|' package.json
echo "export default {kit: {adapter: adapter({fallback: '200.html'})}};" >svelte.config.js
mkdir pages; echo open >pages/200.html; commit
zlayer ship --builder buildah; see page /cart
echo 'environments: {preview: {host: "*.preview.test"}}' >>zlayer.yaml
job
echo cart >pages/200.html
job --preview cart; see page /cart -H Host:cart.preview.test
echo 'import {render} from "preact";' >pages/widget.js
job --preview widget; see page /widget.js -H Host:widget.preview.test
see page /cart
