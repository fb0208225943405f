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

// checkReplacement finds mistakes that depend on the host's state, such as a misspelled path to the kubeconfig.
func checkReplacement(file string, accepted, next config.Config) error {
	if err := CheckNewPaths(file, accepted, next); err != nil {
		return err
	}
	if !accepted.LoadBalancer.HasPools() {
		return nil // There are no address pools that the new configuration could lose.
	}
	return CheckPools(file, next, func() []ipam.Lease { return StoredLeases(assemble.PathsOf(accepted)) })
}

// CheckNewPaths returns an error if a path that headgate needs at startup was changed to a file that does not exist.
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

// CheckPools rejects a configuration without address pools while LoadBalancer Services still use addresses from them. That can happen when
// an old file or template is deployed. An explicit empty list confirms the removal.
func CheckPools(file string, c config.Config, leases func() []ipam.Lease) error {
	if c.LoadBalancer.HasPools() || c.LoadBalancer.Pools != nil { // Pools is empty but not nil for "pools: []".
		return nil
	}
	for _, l := range leases() {
		if l.Owner.Kind == services.Kind && len(l.Served) > 0 {
			return &config.FieldError{Place: file, Key: PoolsKey, Message: fmt.Sprintf("the configuration has no address pool any more, but %s is "+
				"served at %s: add the pools again, or write loadBalancer: {pools: []} to stop serving all Services of type LoadBalancer",
				l.Owner, l.Served[0].Address)}
		}
	}
	return nil
}

// StoredLeases returns the address assignments that the daemon saved last.
func StoredLeases(paths assemble.Paths) []ipam.Lease {
	kept, _ := lastgood.Read(paths.LastGood) // The daemon reports a damaged file when it loads it.
	return kept.Leases
}
