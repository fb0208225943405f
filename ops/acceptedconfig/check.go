package acceptedconfig

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"headgate/config"
	"headgate/gateway/ipam"
	"headgate/gateway/translate/services"
	"headgate/sync/assemble"
	"headgate/sync/source/lastgood"
)

// PoolsKey is the configuration key of the address pools.
const PoolsKey = "loadBalancer.pools"

// checkSuccessor finds the mistakes in a valid file that only show on this host, when it replaces the accepted configuration. An
// example is a misspelt path of the kubeconfig.
func checkSuccessor(file string, accepted, next config.Config) error {
	if err := CheckNewPaths(file, accepted, next); err != nil || !accepted.LoadBalancer.Enabled() {
		return err
	}
	return CheckPools(file, next, func() []ipam.Lease { return StoredLeases(assemble.PathsOf(accepted)) })
}

// CheckNewPaths refuses a changed path to a file that does not exist, if a unit cannot start without that file.
func CheckNewPaths(file string, accepted, next config.Config) error {
	keys := []string{"kubeconfig", "proxy.binary"}
	if len(next.Gossip.Peers) > 0 {
		keys = append(keys, "gossip.keyFile")
	}
	for _, key := range keys {
		path := next.Text(key)
		if path == "" || path == accepted.Text(key) {
			continue
		}
		if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) {
			return &config.FieldError{Place: file, Key: key, Message: path + " does not exist: create the file, or correct the path"}
		}
	}
	return nil
}

// CheckPools refuses a configuration that has lost its pools while Services have addresses, as with an older file or template. An
// empty list says that this is meant.
func CheckPools(file string, c config.Config, leases func() []ipam.Lease) error {
	if c.LoadBalancer.Enabled() || c.LoadBalancer.Pools != nil {
		return nil
	}
	for _, l := range leases() {
		if l.Owner.Kind == services.Kind && len(l.Served) > 0 {
			return &config.FieldError{Place: file, Key: PoolsKey, Message: fmt.Sprintf("there is no pool any more, but %s is served at %s: "+
				"write the pools again, or loadBalancer: {pools: []} to stop serving all Services of type LoadBalancer", l.Owner, l.Served[0].Address)}
		}
	}
	return nil
}

// StoredLeases returns the addresses of Services as the daemon has last stored them.
func StoredLeases(paths assemble.Paths) []ipam.Lease {
	kept, _ := lastgood.Read(paths.LastGood) // lastgood.Keeper reports a damaged file
	return kept.Leases
}
