// Command testflannel provides a real flannel pod network for tests. It runs flannel's subnet manager, backends (host-gw, vxlan) and
// firewall rules on eth0 of the current network namespace. Unlike flanneld, it links no cloud SDK and writes no files.
//
//	NODE_NAME=n1 testflannel KUBECONFIG NET-CONF.JSON
//
// It exits when its stdin is closed. It is a separate Go module, because flannel needs a newer etcd than test/programs/testcluster.
// Keep the libraries that it shares with the main module at the same versions, so that they are compiled only once.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"

	"github.com/flannel-io/flannel/pkg/backend"
	_ "github.com/flannel-io/flannel/pkg/backend/hostgw"
	_ "github.com/flannel-io/flannel/pkg/backend/vxlan"
	"github.com/flannel-io/flannel/pkg/ipmatch"
	"github.com/flannel-io/flannel/pkg/lease"
	"github.com/flannel-io/flannel/pkg/subnet"
	"github.com/flannel-io/flannel/pkg/subnet/kube"
	"github.com/flannel-io/flannel/pkg/trafficmngr"
	"github.com/flannel-io/flannel/pkg/trafficmngr/iptables"
	"github.com/flannel-io/flannel/pkg/trafficmngr/nftables"
)

// resyncSeconds is how often flannel checks its firewall rules. The interval can be long, because no test removes the rules.
const resyncSeconds = 3600

func main() {
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		os.Exit(0)
	}()
	if err := run(context.Background(), os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "testflannel:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string) error {
	if len(args) != 2 {
		return errors.New("usage: NODE_NAME=NAME testflannel KUBECONFIG NET-CONF.JSON")
	}
	// After ctx, the arguments are: the API server's URL ("" takes it from the kubeconfig), the kubeconfig, the prefix of flannel's node
	// annotations, the network configuration file, and whether to set the node's condition NetworkUnavailable.
	subnets, err := kube.NewSubnetManager(ctx, "", args[0], "flannel.alpha.coreos.com", args[1], true)
	if err != nil {
		return fmt.Errorf("read the nodes: %w", err)
	}
	config, err := subnets.GetNetworkConfig(ctx)
	if err != nil {
		return fmt.Errorf("read the network configuration: %w", err)
	}
	var running sync.WaitGroup
	network, err := joinNetwork(ctx, subnets, config, &running)
	if err != nil {
		return fmt.Errorf("join the network: %w", err)
	}
	if err := installRules(ctx, config, network.Lease()); err != nil {
		return fmt.Errorf("install the firewall rules: %w", err)
	}
	running.Go(func() { network.Run(ctx) })
	if err := subnets.CompleteLease(ctx, network.Lease(), &running); err != nil {
		return fmt.Errorf("mark the node's network as available: %w", err)
	}
	running.Wait()
	return nil
}

func joinNetwork(ctx context.Context, subnets subnet.Manager, config *subnet.Config, running *sync.WaitGroup) (backend.Network, error) {
	families, err := ipmatch.GetIPFamily(config.EnableIPv4, config.EnableIPv6)
	if err != nil {
		return nil, err
	}
	// The two empty arguments are other ways to select the interface: by a regular expression, or by an address that it can reach.
	link, err := ipmatch.LookupExtIface("eth0", "", "", families, ipmatch.PublicIPOpts{})
	if err != nil {
		return nil, err
	}
	networkBackend, err := backend.NewManager(ctx, subnets, link).GetBackend(config.BackendType)
	if err != nil {
		return nil, err
	}
	return networkBackend.RegisterNetwork(ctx, running, config)
}

// installRules installs the forwarding and masquerading rules of `flanneld --ip-masq`. flannel's standard manifest and k3s use that flag.
func installRules(ctx context.Context, config *subnet.Config, nodeLease *lease.Lease) error {
	var rules trafficmngr.TrafficManager = &iptables.IPTablesManager{}
	if config.EnableNFTables {
		rules = &nftables.NFTablesManager{}
	}
	if err := rules.Init(ctx); err != nil {
		return err
	}
	rules.SetupAndEnsureForwardRules(ctx, config.Network, config.IPv6Network, resyncSeconds)
	// For IPv4 and then for IPv6, flannel takes the network, the node's previous subnet and the previous network. It uses the previous values
	// to remove outdated rules. There are none, so pass the current values in their place. The final false keeps flannel's default of fully
	// random source ports.
	return rules.SetupAndEnsureMasqRules(ctx,
		config.Network, nodeLease.Subnet, config.Network, config.IPv6Network, nodeLease.IPv6Subnet, config.IPv6Network,
		nodeLease, resyncSeconds, false)
}
