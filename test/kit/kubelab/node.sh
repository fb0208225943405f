#!/bin/bash
# The init process of a Kubernetes node. node.go starts it in new namespaces, and sets the variables in capital letters.
set -eu
if [ $$ != 1 ]; then
  echo "node.sh changes mounts, so it must be started by unshare" >&2
  exit 1
fi

# /var survives a power cut, and /run does not.
mount_disks() {
  mkdir -p "$CLUSTER/$NODE"/{lib,log}
  mount --bind "$CLUSTER/$NODE" /var
  mount -t tmpfs run /run
  ln -sfT /run /var/run
  mount --bind /dev/null /dev/kmsg
}

# The node sees its own cgroups as the roots.
mount_cgroups() {
  local hierarchy folder options
  mount -t sysfs -o ro sysfs /sys
  mount -t tmpfs cgroups /sys/fs/cgroup
  while IFS=: read -r _ hierarchy _; do
    case $hierarchy in
    "") continue ;;
    name=*) options=none,$hierarchy ;;
    *) options=$hierarchy ;;
    esac
    folder=/sys/fs/cgroup/${hierarchy#name=}
    mkdir "$folder"
    mount -t cgroup -o "$options" cgroup "$folder"
  done </proc/self/cgroup
}

# Only the settings of the node's own network stay writable. The kubelet must write six global ones, and gets ordinary files for them.
protect_kernel_settings() {
  local setting copy
  for setting in /proc/sys /proc/sys/net; do mount --bind $setting $setting; done
  mount -o bind,remount,ro /proc/sys
  for setting in /proc/sys/{vm/{overcommit_memory,panic_on_oom},kernel/{panic,panic_on_oops,keys/root_max{keys,bytes}}}; do
    test ! -w "$setting"
    copy=$(mktemp -p /run)
    cat "$setting" >"$copy"
    mount --bind "$copy" "$setting"
  done
}

# The record of pod addresses is in /run, so a node hands out the same addresses after each boot.
write_configuration() {
  mkdir /run/cni.d
  cat >/run/cni.d/pods.conf <<EOF
{
  "cniVersion": "1.0.0", "name": "pods", "type": "bridge", "isDefaultGateway": true, "hairpinMode": true, "mtu": $POD_MTU,
  "ipam": {"type": "host-local", "dataDir": "/run/pod-addresses", "subnet": "$POD_NETWORK"}
}
EOF
  cat >/run/containerd.toml <<EOF
version = 2
disabled_plugins = ["io.containerd.snapshotter.v1.aufs", "io.containerd.internal.v1.opt"] # they load a module, and write to /opt
[plugins."io.containerd.grpc.v1.cri"]
  disable_apparmor = true
  restrict_oom_score_adj = true
  sandbox_image = "$IMAGE"
[plugins."io.containerd.grpc.v1.cri".cni]
  conf_dir = "/run/cni.d"
  bin_dir = "$CNI_PLUGINS"
EOF
}

# kubeadm and its static pods write to /etc and /usr/libexec. It also asks systemd to start the kubelet, which is supervised here instead.
prepare_for_kubeadm() {
  mkdir -p /run/etc/{upper,work} /run/bin
  mount -t overlay -o lowerdir=/etc,upperdir=/run/etc/upper,workdir=/run/etc/work overlay /etc
  mount -t tmpfs libexec /usr/libexec
  rm -rf /etc/kubernetes /etc/hosts /etc/resolv.conf
  printf '127.0.0.1 localhost\n%s %s\n' "$ADDRESS" "$NODE" >/etc/hosts
  echo 'nameserver 127.0.0.1' >/etc/resolv.conf
  ln -s /bin/true /run/bin/systemctl
}

supervise() {
  until "$@"; do sleep 1; done &
}

hostname "$NODE"
mount_disks
mount_cgroups
protect_kernel_settings
if "$KUBEADM"; then prepare_for_kubeadm; fi
mount --make-rshared / # with the pods only: unshare has made these mounts private
write_configuration
echo 1 >/proc/sys/net/ipv4/ip_forward

supervise containerd --config /run/containerd.toml --log-level warn
until ctr --namespace k8s.io images import "$CLUSTER/image.tar"; do sleep 1; done
# The disk and the memory belong to the whole machine, so their use must evict neither pods nor the image.
kubelet=(kubelet --node-ip "$ADDRESS" --container-runtime-endpoint unix:///run/containerd/containerd.sock
  --fail-swap-on=false --oom-score-adj 0 --resolv-conf '' --volume-plugin-dir /run/volume-plugins
  --eviction-hard 'memory.available<1Mi' --image-gc-high-threshold 100 --local-storage-capacity-isolation=false)
if "$KUBEADM"; then
  ctr --namespace k8s.io images import "$CLUSTER/control-plane.tar"
  touch /var/booted
  until [ -e /var/lib/kubelet/config.yaml ]; do sleep 1; done
  supervise "${kubelet[@]}" --config /var/lib/kubelet/config.yaml --cgroup-driver cgroupfs \
    --kubeconfig /etc/kubernetes/kubelet.conf --bootstrap-kubeconfig /etc/kubernetes/bootstrap-kubelet.conf
  wait
  exit
fi
supervise "${kubelet[@]}" --kubeconfig "$CLUSTER/kubeconfig"
supervise kube-proxy --kubeconfig "$CLUSTER/kubeconfig" --cluster-cidr 10.244.0.0/16 --oom-score-adj 0 \
  --conntrack-max-per-core 0 --conntrack-tcp-timeout-close-wait 0 --conntrack-tcp-timeout-established 0
wait
