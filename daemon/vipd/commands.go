package vipd

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	"headgate/api/vipclient"
	"headgate/internal/socket"
	"headgate/internal/statefile"
	"headgate/vip/election"
	"headgate/vip/speaker"
)

// maxCommandBytes limits the size of a command's request body.
const maxOrderBytes = 4096

// commandHandler returns the HTTP handler for an administrator's command that affects the virtual IPs (VIPs), such as `headgate vip move`.
// execute returns the message to show to the administrator.
func (p *Process) command(do func(context.Context, vipclient.Order) (string, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if p.speaker == nil {
			socket.WriteJSON(w, http.StatusConflict, vipclient.Done{Error: "the VIP process was started without a VIP: configure one, then restart headgate-vip"})
			return
		}
		var order vipclient.Order
		if err := json.NewDecoder(io.LimitReader(r.Body, maxOrderBytes)).Decode(&order); err != nil {
			socket.WriteJSON(w, http.StatusBadRequest, vipclient.Done{Error: "the body is not a valid command: " + err.Error()})
			return
		}
		// Finish the command even if the client disconnects.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), vipclient.MoveTimeout)
		defer cancel()
		message, err := do(ctx, order)
		if err != nil {
			socket.WriteJSON(w, http.StatusConflict, vipclient.Done{Error: err.Error()})
			return
		}
		socket.WriteJSON(w, http.StatusOK, vipclient.Done{Message: message})
	}
}

// move hands a VIP to the named host, and waits until that host owns it.
func (p *Process) move(ctx context.Context, o vipclient.Order) (string, error) {
	if err := p.speaker.Move(ctx, o.VIP, election.Host(o.Host)); err != nil {
		return "", err
	}
	owned := func(s vipclient.Status) bool {
		v := findVIP(s, o.VIP)
		return v != nil && string(v.Owner) == o.Host
	}
	if !p.await(ctx, owned) {
		return "", fmt.Errorf("%s did not take %s over within %s: 'headgate vip status' there may say why", o.Host, o.VIP, vipclient.MoveTimeout)
	}
	return fmt.Sprintf("%s is at %s", o.VIP, o.Host), nil
}

// findVIP finds a VIP by its name or one of its addresses.
func findVIP(s vipclient.Status, name string) *speaker.VIPStatus {
	for i, v := range s.VIPs {
		if v.Name == name {
			return &s.VIPs[i]
		}
		for _, a := range v.Addresses {
			if ip, _, _ := strings.Cut(a, "/"); ip == name {
				return &s.VIPs[i]
			}
		}
	}
	return nil
}

// release gives up a VIP on this host, and waits until it has moved.
func (p *Process) release(ctx context.Context, o vipclient.Order) (string, error) {
	if err := p.speaker.Release(ctx, o.VIP); err != nil {
		return "", err
	}
	if !p.await(ctx, func(s vipclient.Status) bool { v := findVIP(s, o.VIP); return v != nil && left(s, *v) }) {
		return "", fmt.Errorf("%s is still here after %s", o.VIP, vipclient.MoveTimeout)
	}
	v := findVIP(p.status(), o.VIP)
	if v.Owner == "" {
		return o.VIP + " is released; no other host can serve it", nil
	}
	return fmt.Sprintf("%s is released; it is at %s", o.VIP, strings.Join(v.ServingHosts(), ", ")), nil
}

// drain moves all VIPs to other hosts. A marker file keeps the host drained across restarts.
func (p *Process) drain(ctx context.Context, _ vipclient.Order) (string, error) {
	before := p.groupStatus()
	if err := os.WriteFile(p.paths.Drained, nil, 0o640); err != nil { //nolint:gosec // the file is empty
		return "", fmt.Errorf("note that the host is drained: %w", err)
	}
	if err := p.speaker.Drain(ctx); err != nil {
		return "", err
	}
	if p.await(ctx, isDrained) {
		if err := p.bgp.Flush(ctx); err != nil {
			return "", fmt.Errorf("drained, but a router may still send traffic here: %w", err)
		}
		notes, err := p.floating.finishDrain(ctx, before)
		if err != nil {
			return "", err
		}
		if owned := ownedVIPs(p.status()); len(owned) > 0 {
			return fmt.Sprintf("drained, but no other host can serve %s: it stays here until one can", strings.Join(owned, ", ")) + notes, nil
		}
		return "drained: this host owns no VIP" + notes, nil
	}
	return "", fmt.Errorf("drained, but %s is still here after %s: no other host took it", strings.Join(ownedVIPs(p.status()), ", "), vipclient.MoveTimeout)
}

// hasLeft reports whether this host no longer gets new connections for the VIP.
func left(s vipclient.Status, v speaker.VIPStatus) bool { return v.Owner != s.Host && !v.Converging }

// isDrained reports whether this host has given up every VIP that another host can serve.
func isDrained(s vipclient.Status) bool {
	return !slices.ContainsFunc(s.VIPs, func(v speaker.VIPStatus) bool {
		stays := s.Lasting
		if v.Mode.BGP() {
			stays = v.Owner == s.Host && v.Needed
		}
		return !left(s, v) && (!s.Draining || !stays)
	})
}

// ownedVIPs names the VIPs that this host owns.
func ownedVIPs(s vipclient.Status) []string {
	var names []string
	for _, v := range s.VIPs {
		if v.Owner == s.Host {
			names = append(names, v.Name)
		}
	}
	return names
}

func (p *Process) undrain(ctx context.Context, _ vipclient.Order) (string, error) {
	if err := statefile.Remove(p.paths.Drained); err != nil {
		return "", fmt.Errorf("note that the host is not drained: %w", err)
	}
	if err := p.speaker.Undrain(ctx); err != nil {
		return "", err
	}
	return "undrained: this host takes VIPs again", nil
}

// await polls the status until the condition holds. It returns false if ctx ends first.
func (p *Process) await(ctx context.Context, so func(vipclient.Status) bool) bool {
	const look = 10 * time.Millisecond
	ticker := time.NewTicker(look)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return false
		case <-ticker.C:
		}
		if so(p.status()) {
			return true
		}
	}
}
