#!/bin/sh
# Writes keepalived's configuration, which is the same on all nodes, and starts it.
set -eu

# A killed holder has left the address behind, and another node may have it by now.
ip address del "$ADDRESS/32" dev "$INTERFACE" 2>/dev/null || true

peers() {
  echo "unicast_peer {"
  for peer in $PEERS; do
    ip -o address | grep -qF " $peer/" || echo "$peer"
  done
  echo "}"
}

cat >/tmp/keepalived.conf <<END
global_defs {
  script_user root
  enable_script_security
}
vrrp_script ready {
  script "$(command -v curl) -fs -o /dev/null --max-time 1 http://127.0.0.1/.well-known/shoal/ready"
  interval 2
  fall 2
}
vrrp_instance site {
  state BACKUP
  nopreempt
  advert_int 1
  interface $INTERFACE
  virtual_router_id $ROUTER_ID
  virtual_ipaddress {
    $ADDRESS/32
  }
  track_script {
    ready
  }
  $([ -z "${PEERS:-}" ] || peers)
  $([ ! -e /claim.sh ] || echo 'notify_master "/bin/sh /claim.sh"')
}
END
# A claim may fail, and a holder that outlasts a partition gets no new event while the provider follows the other one.
[ ! -e /claim.sh ] || while sleep "$CLAIM_EVERY"; do
  ! ip -o address | grep -qF " $ADDRESS/" || sh /claim.sh || true
done &

rm -f /tmp/*.pid
exec keepalived --dont-fork --log-console --no-syslog --vrrp --use-file /tmp/keepalived.conf \
  --pid /tmp/main.pid --vrrp_pid /tmp/vrrp.pid
