package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"headgate/api/admin"
	"headgate/component/clusters"
	"headgate/config"
	"headgate/gateway/model"
	"headgate/ops/compare"
)

var errNoClusterSelected = errors.New("nothing was compared, because no response depended on the header " + model.ClusterHeader + ": " +
	"add this machine's IP address to clusterTestNetworks (127.0.0.1/32 for the default address) and run headgate reload; " +
	"if the routes need a login, pass credentials with --header")

// parseAddresses reads --old and --new. With --cluster, both name the same gateway, which is this host by default.
func (f *compareFlags) parseAddresses(c config.Config) (err error) {
	o := &f.options
	if o.NewCluster != "" {
		f.before = cmp.Or(f.before, f.after)
		f.after = cmp.Or(f.after, f.before)
		if f.before == "" {
			o.Old = ownAddress(c)
			o.New = o.Old
			return nil
		}
		if f.before != f.after {
			return errors.New("--cluster compares two clusters behind one gateway: give its address only once, with --new")
		}
	}
	if o.Old, err = compare.ParseAddress(f.before); err != nil {
		return fmt.Errorf("--old: %w", err)
	}
	if o.New, err = compare.ParseAddress(f.after); err != nil {
		return fmt.Errorf("--new: %w", err)
	}
	return nil
}

// ownAddress returns the first listeners of this host.
func ownAddress(c config.Config) compare.Address {
	a := compare.Address{Host: "127.0.0.1"}
	firstPort := func(listeners []netip.AddrPort) uint16 {
		if len(listeners) == 0 {
			return 0
		}
		if ip := listeners[0].Addr(); !ip.IsUnspecified() {
			a.Host = ip.String()
		}
		return listeners[0].Port()
	}
	a.HTTPS = firstPort(c.Listeners.HTTPS)
	a.HTTP = firstPort(c.Listeners.HTTP)
	return a
}

// selectClusters checks --cluster and --old-cluster, and makes the home the default of the latter and the source of the routes.
func (f *compareFlags) selectClusters(ctx context.Context, c *config.Config) error {
	o := &f.options
	if o.NewCluster == "" {
		if o.OldCluster != "" {
			return errors.New("--old-cluster needs --cluster, which names the cluster to compare it with")
		}
		return nil
	}
	var names []string
	home := currentHome(ctx, *c)
	for _, cluster := range c.Clusters {
		names = append(names, cluster.Name)
		if cluster.Name == home {
			c.Kubeconfig = cluster.Kubeconfig
		}
	}
	o.OldCluster = cmp.Or(o.OldCluster, home)
	switch o.OldCluster {
	case "":
		return errors.New("--cluster: the configuration of this machine lists no clusters; name the other cluster with --old-cluster")
	case o.NewCluster:
		return fmt.Errorf("--cluster %s would be compared with itself: name another cluster, or add --old-cluster", o.NewCluster)
	}
	for _, name := range []string{o.OldCluster, o.NewCluster} {
		if len(names) > 0 && !slices.Contains(names, name) {
			return fmt.Errorf("there is no cluster %q: write one of %s", name, strings.Join(names, ", "))
		}
	}
	return nil
}

// currentHome asks the daemon, because `headgate clusters home` overrides the file. It returns "" if there are no clusters.
func currentHome(ctx context.Context, c config.Config) string {
	status, _ := admin.Ask(ctx, c.RuntimeDir) // without a daemon, the file decides
	for _, cluster := range status.Clusters {
		if cluster.Home {
			return cluster.Name
		}
	}
	return clusters.Record{}.HomeAmong(c.Clusters)
}
