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

// advertisementsKey is the setting that decides whether a virtual IP (VIP) is announced by ARP or by BGP.
// The VIP process, which runs BGP, only makes that choice when it starts.
const advertisementsKey = "bgp.advertisements"

// All changed bgp.* keys are marked, because the VIP process applies either all BGP changes or none.
func markBGPKeysForRestart(r *admin.Reconfiguration) {
	isBGP := func(key string) bool { return strings.HasPrefix(key, "bgp.") }
	// Always add advertisementsKey, so that the report names at least one key.
	for _, key := range slices.Concat(r.Reload, []string{advertisementsKey}) {
		if isBGP(key) && !slices.Contains(r.RestartVIP, key) {
			r.RestartVIP = append(r.RestartVIP, key)
		}
	}
	r.Reload = slices.DeleteFunc(r.Reload, isBGP)
}

// reloadBGP also makes the VIP process check which of its other settings have changed, for the status.
func (dp *dataPlane) reloadBGP(ctx context.Context, c config.Config) (needsRestart bool) {
	if dp.env.isTemporary {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, kernelTimeout)
	defer cancel()
	_, err := vipclient.Command(ctx, vipclient.PathsOf(c), "bgp", vipclient.Order{})
	if err == nil {
		return false
	}
	// A VIP process that does not use BGP needs no restart for these keys.
	if c.BGPPlan().Empty() || !c.UsesVIPs() {
		return false
	}
	// A refusal or a timeout means that the process is running with its old settings. Other errors mean that it is probably not running.
	needsRestart = errors.Is(err, vipclient.ErrRefused) || ctx.Err() != nil
	if needsRestart {
		dp.env.log.Warn("the VIP process keeps its BGP settings", "err", err)
	}
	return needsRestart
}

// passwordDigests maps each BGP password file to a hash of its content, so that a reload can detect changes without storing passwords.
type passwordDigests map[string][sha256.Size]byte

// Unreadable files are skipped, because the VIP process reports those, and keeps the affected sessions.
func hashBGPPasswordFiles(c config.Config) *passwordDigests {
	digests := passwordDigests{}
	for _, peer := range c.BGP.Peers {
		if info, err := os.Stat(peer.PasswordFile); err != nil || !info.Mode().IsRegular() {
			continue
		}
		if text, err := os.ReadFile(peer.PasswordFile); err == nil {
			password := strings.TrimRight(string(text), "\r\n")
			digests[peer.PasswordFile] = sha256.Sum256([]byte(password))
		}
	}
	return &digests
}

func (p *passwordDigests) changedKeys(c config.Config) (keys []string) {
	if p == nil {
		return nil
	}
	previous := *p
	current := *hashBGPPasswordFiles(c)
	for i, peer := range c.BGP.Peers {
		digest, readable := current[peer.PasswordFile]
		if readable && digest != previous[peer.PasswordFile] {
			keys = append(keys, fmt.Sprintf("bgp.peers[%d].passwordFile", i))
		}
	}
	return keys
}
