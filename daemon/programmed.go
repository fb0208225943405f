package daemon

import (
	"context"
	"net/netip"
	"slices"

	"headgate/api/vipclient"
	"headgate/config"
	"headgate/sync/backend/hostnet"
	"headgate/sync/status/programmed"
)

func newProgrammed(c config.Config) *programmed.Host {
	return &programmed.Host{AskHolder: func(ctx context.Context, vip netip.Addr, question []byte) (string, []byte, error) {
		host, answer, err := vipclient.AskHolder(ctx, vipclient.PathsOf(c), vip, question)
		if host == "" && hostnet.IsLocal(vip) { // by other means, such as a local route for the whole pool
			return "", nil, nil
		}
		return host, answer, err
	}}
}

// hostAddresses are the VIPs, else the addresses that the listeners name, else the one with which this host reaches the cluster.
func (sy *syncer) hostAddresses(f *inForce) (addresses []netip.Addr) {
	reserved := func(a netip.Addr) bool { return f.options.Settings.Classes.At(a) != "" || f.options.IsExclusive(a) }
	if vips := slices.DeleteFunc(slices.Clone(f.options.VIPs), reserved); len(vips) > 0 {
		return vips
	}
	for _, l := range f.options.Listeners {
		addresses = append(addresses, l.Address.Addr())
	}
	if addresses = slices.DeleteFunc(slices.DeleteFunc(addresses, reserved), netip.Addr.IsUnspecified); len(addresses) > 0 {
		return addresses
	}
	for _, server := range sy.inputs.source.apiServers() {
		if source := hostnet.SourceFor(server); source.IsGlobalUnicast() {
			return []netip.Addr{source}
		}
	}
	return nil
}
