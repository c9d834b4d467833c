#!/usr/bin/env bash
# changes.sh FOLDER: writes NAME.1.tar and NAME.2.tar, a layer before and after each of five everyday changes.
# Needs npm, pip and go, and takes some minutes.
set -euo pipefail
out=$(realpath -m "$1") python=${PYTHON:-python3}
rm -rf "$out/work"
mkdir -p "$out"/work/{next/app,go/bin}
cd "$out/work"
export NEXT_TELEMETRY_DISABLED=1 GOPROXY=off GOTOOLCHAIN=local CGO_ENABLED=0 GOFLAGS=-buildvcs=false

write_layer() { tar --sort=name --numeric-owner -C "$2" -cf "$out/$1.tar" .; }

install_python() { # LAYER PACKAGE...
  rm -rf site
  "$python" -m venv --without-pip site
  "$python" -m pip --python site/bin/python install -q django gunicorn 'psycopg[binary]' pillow celery boto3 "${@:2}"
  write_layer "$1" site
}
install_python pip-again.1
ln -f "$out/pip-again.1.tar" "$out/pip-package.1.tar"
install_python pip-again.2
install_python pip-package.2 sentry-sdk

install_node() { # LAYER PACKAGE...
  rm -rf node_modules
  npm install --silent --no-audit --no-fund "${@:2}"
  write_layer "$1" node_modules
}
cd next
echo '{"name": "shop", "private": true}' >package.json
install_node npm-package.1 next react react-dom
install_node npm-package.2 dayjs
echo 'module.exports = {output: "standalone"}' >next.config.js
echo 'export default function Layout({children}) { return <html><body>{children}</body></html> }' >app/layout.js
for version in 1 2; do
  echo "export default function Page() { return <h1>Shop $(seq -s ' ' $version)</h1> }" >app/page.js
  rm -rf .next
  npx next build >/dev/null
  write_layer next-line.$version .next/standalone
done

cd ../go
echo 'module shop' >go.mod
for version in 1 2; do
  cat >main.go <<GO
package main
import ("database/sql"; "encoding/json"; "html/template"; "log"; "net/http")
func main() {
  page := template.Must(template.New("").Parse("<h1>{{.}}</h1>"))
  http.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
    page.Execute(w, r.URL.Path)
    json.NewEncoder(w).Encode(sql.Drivers())
  })
  $([ $version = 1 ] || echo 'log.Println("starting the shop")')
  log.Fatal(http.ListenAndServe(":8080", nil))
}
GO
  go build -ldflags='-s -w' -o bin/shop .
  write_layer go-line.$version bin
done
rm -rf "$out/work"
touch "$out/complete"
