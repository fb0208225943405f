package doctor

import (
	"flag"
	"os"
	"path/filepath"
	"strconv"
	"testing"

	"headgate/test/kit/debian"
	"headgate/test/kit/netns"
	"headgate/test/kit/product"
	"headgate/test/kit/viplab"
)

var allWalls = flag.Bool("all-firewalls", false, "run each case with each firewall; ufw and firewalld are downloaded from Debian 13 once")

// debianTree is a Debian with the firewalls, from the cache or made now. It is never booted, and nothing is installed on this machine.
func debianTree(t *testing.T) string {
	t.Helper()
	tree, err := debian.Tree(t.Context(), debian.Installed, "ufw", "firewalld", "dbus") // firewalld has StrictForwardPorts since 2.3
	product.Must(t, err)
	return tree
}

// enterDebian gives the host a copy of the tree as its root, in a mount namespace of its own, and starts D-Bus there.
func (h *walledHost) enterDebian(t *testing.T, tree string) {
	t.Helper()
	const script = `mount -t tmpfs none "$0"; cd "$0"; mkdir upper work root
		mount -t overlay -o "lowerdir=$1,upperdir=upper,workdir=work" none root
		mount -t proc none root/proc; mount --bind /dev root/dev
		for dir in "$2" "${3%/*}"; do mkdir -p "root$dir"; mount --bind "$dir" "root$dir"; done
		mkdir -p root/run/dbus; exec chroot root dbus-daemon --system --nofork --nopidfile`
	system := h.Run(t, "dbus", "unshare", "--mount", "sh", "-ec", script, t.TempDir(), tree, filepath.Dir(h.Dir()), binary)
	pid := strconv.Itoa(system.PID())
	netns.Eventually(t, viplab.WaitTimeout, "D-Bus listens", func() bool {
		if !system.Running() {
			t.Fatal(system.Tail())
		}
		root, _ := os.Readlink("/proc/" + pid + "/root")
		_, err := os.Stat("/proc/" + pid + "/root/run/dbus/system_bus_socket")
		return err == nil && root != "/" // before the chroot, that is the socket of this machine
	})
	h.enter = []string{"nsenter", "--target", pid, "--net", "--mount", "--root", "--wd", "env", "-i", "PATH=/usr/sbin:/usr/bin"}
}

// startFirewalld starts it as its unit does, in the strict mode and with the interface in another zone than the default one.
func (h *walledHost) startFirewalld(t *testing.T) {
	t.Helper()
	h.sh(t, "sed -i 's/^StrictForwardPorts=no/StrictForwardPorts=yes/' /etc/firewalld/firewalld.conf; grep -q ^StrictForwardPorts=yes /etc/firewalld/firewalld.conf")
	h.sh(t, "firewall-offline-cmd --zone=dmz --add-interface="+viplab.Interface)
	daemon := h.Run(t, "firewalld", append(h.enter, "firewalld", "--nofork", "--nopid", "--log-target=console")...)
	product.Until(t, "firewalld runs", func() bool {
		if !daemon.Running() {
			t.Fatal(daemon.Tail())
		}
		_, err := h.run(t, "firewall-cmd", "--state")
		return err == nil
	})
}
