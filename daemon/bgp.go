package daemon

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"headgate/api/admin"
	"headgate/api/vipclient"
	"headgate/config"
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
// One that does not run reads them when it starts. The process also notes which of its other keys have changed, for the status.
func (dp *dataPlane) reloadBGP(ctx context.Context, c config.Config) (needsRestart bool) {
	if dp.env.private {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, kernelTimeout)
	defer cancel()
	_, err := vipclient.Command(ctx, vipclient.PathsOf(c), "bgp", vipclient.Order{})
	if err == nil || c.Peering().Empty() || !c.SharesAddresses() { // an older process does not know the command
		return false
	}
	if needsRestart = errors.Is(err, vipclient.ErrRefused) || ctx.Err() != nil; needsRestart {
		dp.env.log.Warn("the VIP process keeps its BGP settings", "err", err)
	}
	return needsRestart
}

// passwordDigests tell a reload which BGP password files have changed, without keeping the passwords. The key is the path.
type passwordDigests map[string][sha256.Size]byte

// readPasswords leaves out the files that cannot be read. The VIP process reports those, and keeps their sessions.
func readPasswords(c config.Config) *passwordDigests {
	digests := passwordDigests{}
	for _, peer := range c.BGP.Peers {
		if info, err := os.Stat(peer.PasswordFile); err != nil || !info.Mode().IsRegular() {
			continue
		}
		if text, err := os.ReadFile(peer.PasswordFile); err == nil {
			digests[peer.PasswordFile] = sha256.Sum256([]byte(strings.TrimRight(string(text), "\r\n")))
		}
	}
	return &digests
}

// changed names the password files of c whose content is new, such as bgp.peers[0].passwordFile. It returns nothing for a nil p.
func (p *passwordDigests) changed(c config.Config) (keys []string) {
	if p == nil {
		return nil
	}
	current := *readPasswords(c)
	for i, peer := range c.BGP.Peers {
		if digest, readable := current[peer.PasswordFile]; readable && digest != (*p)[peer.PasswordFile] {
			keys = append(keys, fmt.Sprintf("bgp.peers[%d].passwordFile", i))
		}
	}
	return keys
}
