write_shop v1 'release: [echo, migrated]'
cat >>shop.yaml <<END
  report: {rtype: cron, schedule: "0 3 29 2 *", image: {name: "$WEB:v1"}, command: {entrypoint: [echo, sent]}}
END
zlayer deploy shop.yaml
see exit_code zlayer job run shop/report
see zlayer run shop/web -- cat /www/version
see exit_code zlayer run shop/web -- sh -c 'exit 7'
