#!/bin/bash
# What docs/start/quick-start.md expects: a second host, an application, and a package. The workstation shares edge1's network.
source "$TESTDATA/functions.sh"
ip address del 192.0.2.10/24 dev eth0

# A bridge connects both edge hosts and the other machines.
ip netns add edge2
ip -n outside address flush dev eth0
ip -n outside link add lan type bridge
ip -n outside link add eth1 type veth peer name eth0 netns edge2
for port in eth0 eth1; do ip -n outside link set "$port" master lan up; done
for last in 1 200; do ip -n outside address add "192.0.2.$last/24" dev lan; done
ip -n outside link set lan up
ip -n edge2 address add 192.0.2.12/24 dev eth0
for link in lo eth0; do ip -n edge2 link set "$link" up; done

mkdir -p "$SCRATCH"/edge{1,2} /var/lib/headgate
ip netns exec edge2 unshare --mount --uts bash -ec '
  for folder in /etc/headgate /var/lib/headgate /var/log /run; do mount -t tmpfs -o mode=755 tmpfs $folder; done
  hostname edge2
  echo $$ >"$SCRATCH/edge2.pid"
  exec sleep infinity' >"$SCRATCH/edge2.log" 2>&1 &
eventually test -s "$SCRATCH/edge2.pid"

outside_service shop web 80 8080
echo "192.0.2.10 shop.example.com" >>/etc/hosts
echo insecure >~/.curlrc # the test checks the issuer instead
touch headgate_1_amd64.deb

# Stand-ins for the tools that reach other machines or install packages. test/system/boot installs the real package.
ssh() {
  local host=${1#root@} enter=()
  if [ "$host" = edge2 ]; then enter=(nsenter --target "$(<"$SCRATCH/edge2.pid")" --mount --net --uts); fi
  "${enter[@]}" env --chdir "$SCRATCH/$host" SCRATCH="$SCRATCH/$host" HOME="$SCRATCH/$host" bash -c "${*:2}"
}
scp() {
  local target=${*: -1}
  target=${target#root@}
  cp "${@:1:$#-1}" "$SCRATCH/${target%:}/"
}
apt() { test -f "${*: -1}"; }
dpkg-deb() { test -f "$2" && mkdir -p "$3/usr/bin" && ln -s "$SCRATCH/bin/headgate" "$3/usr/bin/"; }
for tool in ssh scp apt dpkg-deb; do
  printf '#!/bin/bash\n%s\n%s "$@"\n' "$(declare -f "$tool")" "$tool" >"$SCRATCH/bin/$tool"
  chmod +x "$SCRATCH/bin/$tool"
done
