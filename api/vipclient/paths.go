package vipclient

import (
	"path/filepath"

	"headgate/config"
)

// Paths lists the files of the VIP process, which manages a host's virtual IP addresses (VIPs).
type Paths struct {
	// Dir is a folder in the runtime directory, with mode 0750. The following files are in it, so they do not survive a reboot.
	Dir            string
	Socket         string
	Lock           string
	Addresses      string // the VIPs that vip/addr has added to interfaces
	FormerVIPs     string // the former VIPs that vip/drain keeps on the loopback interface for open connections
	Loopback       string // the VIPs that vip/addr has added to the loopback interface for BGP
	KeepVIPsMarker string // exists while no other host could take over; the cleanup command then leaves the VIPs in place
	Drained        string // exists while the host is drained, so that a drain outlasts a restart of the process
	KernelSettings string // the kernel settings that were changed in order to forward Services

	// The following files are in the state directory, so they survive a reboot.
	Keyring    string // the gossip keys after a key rotation
	Members    string // the gossip addresses of all hosts that have ever been in the group
	Interfaces string // the interfaces of VIPs that have had an address of their own
	Routes     string // the routes to pods
	Services   string // the TCP and UDP Services
}

// PathsOf returns the paths for a configuration.
func PathsOf(c config.Config) Paths {
	dir := filepath.Join(c.RuntimeDir, "vip")
	return Paths{
		Dir: dir, Socket: filepath.Join(dir, "vip.sock"), Lock: filepath.Join(dir, "vip.lock"),
		Addresses: filepath.Join(dir, "addresses.json"), FormerVIPs: filepath.Join(dir, "flows.json"),
		KeepVIPsMarker: filepath.Join(dir, "keep"), Drained: filepath.Join(dir, "drained"), Loopback: filepath.Join(dir, "loopback.json"),
		Keyring: filepath.Join(c.StateDir, "gossip.keyring"), Routes: filepath.Join(c.StateDir, "routes.jsonl"),
		Services: filepath.Join(c.StateDir, "services.jsonl"), KernelSettings: filepath.Join(dir, "settings.json"),
		Members: filepath.Join(c.StateDir, "gossip-members.json"), Interfaces: filepath.Join(c.StateDir, "interfaces.json"),
	}
}
