#!/bin/bash
# A relay for the private networks. POSTFIX_name=value sets a parameter of main.cf.
set -e
[ -e /etc/postfix/main.cf ] || echo 'compatibility_level = 3.6' >/etc/postfix/main.cf
postconf -e maillog_file=/dev/stdout myhostname=mail.localdomain mydestination= alias_maps= inet_protocols=ipv4 \
  mynetworks=127.0.0.0/8,10.0.0.0/8,172.16.0.0/12,192.168.0.0/16 smtpd_relay_restrictions=permit_mynetworks,reject \
  smtpd_peername_lookup=no "relayhost=$RELAYHOST"
postconf -M 'submission/inet=submission inet n - n - - smtpd'
postconf -F '*/*/chroot=n'
for name in "${!POSTFIX_@}"; do postconf -e "${name#POSTFIX_}=${!name}"; done
rm -f /var/spool/postfix/pid/master.pid
postfix start-fg &
trap 'postfix stop' TERM INT
wait || wait
