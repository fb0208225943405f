package daemon

import (
	"context"
	"errors"
	"slices"
	"strings"

	"headgate/sync/api/admin"
	"headgate/sync/api/vipclient"
	"headgate/sync/config"
)

// advertisementsKey decides whether a VIP is announced by ARP or BGP, which the VIP process only reads at its start.
const advertisementsKey = "bgp.advertisements"

// bgpAwaitsRestart lists the changed keys below bgp as needing a restart. The VIP process takes all of them or none.
func bgpAwaitsRestart(r *admin.Reconfiguration) {
	isBGP := func(key string) bool { return strings.HasPrefix(key, "bgp.") }
	for _, key := range slices.Concat(r.Reload, []string{advertisementsKey}) {
		if isBGP(key) && !slices.Contains(r.RestartVIP, key) {
			r.RestartVIP = append(r.RestartVIP, key)
		}
	}
	r.Reload = slices.DeleteFunc(r.Reload, isBGP)
}

// reloadBGP has the VIP process read the key bgp, the pools and the passwords again. It reports whether that process needs a restart instead.
// One that does not run reads them when it starts.
func (d *daemon) reloadBGP(ctx context.Context, c config.Config) (needsRestart bool) {
	if d.private || !c.SharesAddresses() {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, kernelTimeout)
	defer cancel()
	_, err := vipclient.Command(ctx, vipclient.PathsOf(c), "bgp", vipclient.Order{})
	if err == nil || c.Peering().Empty() { // an older process does not know the command
		return false
	}
	if needsRestart = errors.Is(err, vipclient.ErrRefused) || ctx.Err() != nil; needsRestart {
		d.log.Warn("the VIP process keeps its BGP settings", "err", err)
	}
	return needsRestart
}
