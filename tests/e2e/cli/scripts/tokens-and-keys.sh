zlayer access token create --role reader 2>about.txt >token.txt
id=$(sed -n 's/.*Its id: //p' about.txt)
revoke() { zlayer access revoke "$1" <token.txt | sed "s/$id/ID/"; }
see revoke "$id"; see revoke "$id"; see revoke -
see revoke 5f0c21d8a9b3e417
zlayer access key create ci --role deployer >/dev/null
see field '[(key["name"], key["roles"]) for key in j]' access key ls
see exit_code zlayer access key rm ci; see exit_code zlayer access key rm ci
see field '[entry["action"] for entry in j]' access log
