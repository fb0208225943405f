package boot

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"headgate/test/kit/markdown"
	"headgate/test/kit/product"
)

// Beside the LAN (bridge), the hosts are attached to some of these switches.
const (
	publicSwitch     = "public0"     // leads to the router of the address pool
	managementSwitch = "management0" // has a default route that leads nowhere
	trunkSwitch      = "trunk0"      // carries the LAN as VLAN 77
)

// managerSetup describes a host under one network manager. Each has its pool on eth1, and configures that by the manual.
type managerSetup struct {
	unit     string
	ports    []port
	lan      string // the interface of the host's address and of the VIP
	vip      string
	usesDHCP bool
	// writeFiles runs before the first boot, and afterBoot is a script that runs once after it.
	writeFiles func(*testing.T, *host)
	afterBoot  func(*testing.T, *host) string
}

// networkManagerSetup has DHCP, a second port on the LAN, and a VIP with a prefix length, as keepalived's users write it.
func networkManagerSetup() managerSetup {
	return managerSetup{
		unit: "NetworkManager", lan: "eth0", vip: sharedAddress + "/24", usesDHCP: true,
		ports: []port{{"eth0", bridge}, {"eth1", publicSwitch}, {"eth2", bridge}},
		writeFiles: func(t *testing.T, h *host) {
			for name, method := range map[string]string{"eth0": "auto", "eth2": "disabled"} {
				path := "/etc/NetworkManager/system-connections/" + name + ".nmconnection"
				h.write(t, path, fmt.Sprintf("[connection]\nid=%s\ntype=ethernet\ninterface-name=%[1]s\n[ipv4]\nmethod=%s\n[ipv6]\nmethod=link-local\n",
					name, method))
				product.Must(t, os.Chmod(h.path(path), 0o600))
			}
		},
		afterBoot: func(t *testing.T, h *host) string {
			return strings.Replace(manualBlock(t, "nmcli "), "192.168.255.11", strings.Replace(h.address, "10.77.0.", "192.168.255.", 1), 1)
		},
	}
}

// netplanSetup has a bridge with DHCP, and its default route on another interface.
func netplanSetup() managerSetup {
	return managerSetup{
		unit: "systemd-networkd", lan: "br0", vip: sharedAddress, usesDHCP: true,
		ports: []port{{"eth0", bridge}, {"eth1", publicSwitch}, {"eth2", managementSwitch}},
		writeFiles: func(t *testing.T, h *host) {
			// Each host is alone in its management network.
			management := strings.Replace(h.address, "10.77.0.", "10.78.", 1)
			h.write(t, "/etc/netplan/50-lan.yaml", fmt.Sprintf(`network:
  version: 2
  ethernets:
    eth0: {}
    eth2: {addresses: [%[1]s.2/24], routes: [{to: default, via: %[1]s.1}]}
  bridges:
    br0:
      interfaces: [eth0]
      macaddress: "02:00:00:00:78:%[2]s"
      dhcp4: true
      dhcp4-overrides: {use-routes: false}
`, management, strings.TrimPrefix(h.address, "10.77.0.")))
			h.write(t, "/etc/netplan/60-eth1.yaml", manualBlock(t, "# /etc/netplan/"))
		},
	}
}

// ifupdownSetup has a static address, and a second port on the LAN.
func ifupdownSetup() managerSetup {
	return managerSetup{
		unit: "networking", lan: "eth0", vip: sharedAddress,
		ports:      []port{{"eth0", bridge}, {"eth1", publicSwitch}, {"eth2", bridge}},
		writeFiles: writeInterfaces("auto eth2\niface eth2 inet manual\nauto eth0\niface eth0 inet static\n"),
	}
}

// bondSetup has a VLAN on a bond of two ports.
func bondSetup() managerSetup {
	return managerSetup{
		unit: "networking", lan: "bond0.77", vip: sharedAddress,
		ports: []port{{"eth0", trunkSwitch}, {"eth1", publicSwitch}, {"eth2", trunkSwitch}},
		// ifenslave would write to /sys, which is read-only in a container.
		writeFiles: writeInterfaces(`auto bond0
iface bond0 inet manual
  pre-up [ -d /sys/class/net/bond0 ] || ip link add bond0 type bond
  pre-up ip link set bond0 down && ip link set bond0 type bond mode active-backup miimon 100
  pre-up for port in eth0 eth2; do ip link set $port down && ip link set $port master bond0; done
  post-down ip link delete bond0
auto bond0.77
iface bond0.77 inet static
`),
	}
}

// writeInterfaces adds the host's address to the last of the stanzas.
func writeInterfaces(stanzas string) func(*testing.T, *host) {
	return func(t *testing.T, h *host) {
		h.write(t, "/etc/network/interfaces.d/lan", fmt.Sprintf("%s  address %s/24\n  gateway %s\n", stanzas, h.address, serverAddress))
		h.write(t, "/etc/network/interfaces.d/eth1", manualBlock(t, "# /etc/network/"))
	}
}

func manualBlock(t *testing.T, beginning string) string {
	t.Helper()
	const page = "../../../docs/operations/network.md"
	text, err := os.ReadFile(page)
	product.Must(t, err)
	blocks, _ := markdown.Split(string(text))
	for _, b := range blocks {
		if strings.HasPrefix(b.Text, beginning) {
			return b.Text
		}
	}
	t.Fatalf("%s has no code block that begins with %q", page, beginning)
	return ""
}
