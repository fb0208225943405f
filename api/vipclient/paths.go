package vipclient

import (
	"path/filepath"

	"headgate/config"
)

// Paths are the files of the process.
type Paths struct {
	Dir       string // below the runtime directory, 0750
	Socket    string // of the admin API
	Lock      string // held while the process lives
	Addresses string // vip/addr's state: which addresses are ours
	Flows     string // vip/drain's state: the addresses on the loopback
	Loopback  string // vip/addr's state for the addresses of BGP
	Keep      string // exists while no member could take over: a cleanup leaves the addresses then
	Drained   string // exists while the host is drained: a restart keeps that, a reboot does not
	Keyring   string // the secrets after a rotation; in the state directory
	Members   string // the gossip addresses of all hosts that have ever been members; likewise
	Routes    string // the routes to pods; likewise
	Services  string // the TCP and UDP services; likewise
	Settings  string // the kernel settings that were changed for them; in Dir
}

// PathsOf returns the paths for a configuration.
func PathsOf(c config.Config) Paths {
	dir := filepath.Join(c.RuntimeDir, "vip")
	return Paths{
		Dir: dir, Socket: filepath.Join(dir, "vip.sock"), Lock: filepath.Join(dir, "vip.lock"),
		Addresses: filepath.Join(dir, "addresses.json"), Flows: filepath.Join(dir, "flows.json"),
		Keep: filepath.Join(dir, "keep"), Drained: filepath.Join(dir, "drained"), Loopback: filepath.Join(dir, "loopback.json"),
		Keyring: filepath.Join(c.StateDir, "gossip.keyring"), Routes: filepath.Join(c.StateDir, "routes.jsonl"),
		Services: filepath.Join(c.StateDir, "services.jsonl"), Settings: filepath.Join(dir, "settings.json"),
		Members: filepath.Join(c.StateDir, "gossip-members.json"),
	}
}
