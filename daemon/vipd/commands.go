package vipd

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"headgate/api/vipclient"
	"headgate/group/drift"
	"headgate/internal/retry"
	"headgate/internal/socket"
	"headgate/internal/statefile"
	"headgate/vip/election"
	"headgate/vip/speaker"
)

const maxCommandBytes = 4096

type (
	command func(context.Context, vipclient.Order) (message string, err error)
	// A precondition changes nothing, so it may end when the client disconnects.
	precondition func(context.Context, vipclient.Order) error
)

func (p *Process) commandHandler(execute command, preconditions ...precondition) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if p.speaker == nil { // Only a process with VIPs or a group has a speaker, the state machine that moves them.
			socket.WriteJSON(w, http.StatusConflict, vipclient.Done{
				Error: "the VIP process was started without a VIP or a group: configure one, then restart headgate-vip",
			})
			return
		}
		var order vipclient.Order
		if err := json.NewDecoder(io.LimitReader(r.Body, maxCommandBytes)).Decode(&order); err != nil {
			socket.WriteJSON(w, http.StatusBadRequest, vipclient.Done{Error: "the body is not a valid command: " + err.Error()})
			return
		}
		// An exact match comes first, because the name of a VIP group may look like an address.
		if ip, err := netip.ParseAddr(order.VIP); err == nil && findVIP(p.status(), order.VIP) == nil {
			order.VIP = ip.Unmap().String()
		}
		for _, check := range preconditions {
			if err := check(r.Context(), order); err != nil {
				socket.WriteJSON(w, http.StatusConflict, vipclient.Done{Error: err.Error()})
				return
			}
		}
		// Finish the command even if the client disconnects.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(r.Context()), vipclient.MoveTimeout)
		defer cancel()
		message, err := execute(ctx, order)
		if err != nil {
			socket.WriteJSON(w, http.StatusConflict, vipclient.Done{Error: err.Error()})
			return
		}
		socket.WriteJSON(w, http.StatusOK, vipclient.Done{Message: message})
	}
}

func (p *Process) move(ctx context.Context, args vipclient.Order) (string, error) {
	if err := p.speaker.Move(ctx, args.VIP, election.Host(args.Host)); err != nil {
		return "", err
	}
	owned := func(s vipclient.Status) bool {
		v := findVIP(s, args.VIP)
		return v != nil && string(v.Owner) == args.Host
	}
	if !p.awaitStatus(ctx, owned) {
		return "", fmt.Errorf("%s did not take %s over within %s: 'headgate vip status' there may say why",
			args.Host, args.VIP, vipclient.MoveTimeout)
	}
	return fmt.Sprintf("%s is now on %s", args.VIP, args.Host), nil
}

func findVIP(s vipclient.Status, name string) *speaker.VIPStatus {
	hasThisIP := func(entry string) bool { return speaker.IPOf(entry).String() == name }
	for i, v := range s.VIPs {
		if v.Name == name || slices.ContainsFunc(v.Addresses, hasThisIP) {
			return &s.VIPs[i]
		}
	}
	return nil
}

func (p *Process) release(ctx context.Context, args vipclient.Order) (string, error) {
	if err := p.speaker.Release(ctx, args.VIP); err != nil {
		return "", err
	}
	released := func(s vipclient.Status) bool {
		v := findVIP(s, args.VIP)
		return v != nil && hasLeftThisHost(s, *v)
	}
	if !p.awaitStatus(ctx, released) {
		return "", fmt.Errorf("%s is still here after %s", args.VIP, vipclient.MoveTimeout)
	}
	v := findVIP(p.status(), args.VIP)
	if v.Owner == "" {
		return args.VIP + " is released; no other host can serve it", nil
	}
	return fmt.Sprintf("%s is released; it is now on %s", args.VIP, strings.Join(v.ServingHosts(), ", ")), nil
}

// awaitFitSuccessors keeps a drain from handing VIPs to a host that serves old routes and allowlists.
func (p *Process) awaitFitSuccessors(ctx context.Context, order vipclient.Order) error {
	if order.Force {
		return nil
	}
	const pollInterval = 100 * time.Millisecond
	deadline := time.Now().Add(vipclient.SuccessorTimeout)
	for {
		err := p.speaker.CheckSuccessors(ctx)
		if err == nil {
			return nil
		}
		if time.Now().After(deadline) || !retry.Sleep(ctx, pollInterval) {
			return fmt.Errorf("%w; nothing has changed: repair one of them, or run 'headgate drain --force' to hand the VIPs over anyway", err)
		}
	}
}

// A marker file (p.paths.Drained) keeps the host drained across restarts.
func (p *Process) drain(ctx context.Context, _ vipclient.Order) (string, error) {
	const staysDrained = "do not stop this host yet; it stays marked as drained until 'headgate undrain'"
	statusBeforeDrain := p.groupStatus()
	if err := os.WriteFile(p.paths.Drained, nil, 0o640); err != nil {
		return "", fmt.Errorf("record that the host is drained: %w", err)
	}
	if err := p.speaker.Drain(ctx); err != nil {
		return "", err
	}
	if !p.awaitStatus(ctx, isDrained) {
		return "", fmt.Errorf("%s is still here after %s, because no other host took it%s; %s",
			strings.Join(ownedVIPs(p.status()), ", "), vipclient.MoveTimeout, p.adviseOnPendingServices(), staysDrained)
	}
	if err := p.routers.sessions.Flush(ctx); err != nil {
		return "", fmt.Errorf("a router may still send traffic here: %w; %s", err, staysDrained)
	}
	notes, err := p.floating.finishDrain(ctx, statusBeforeDrain) // Without a hook, p.floating is nil, and the call does nothing.
	if err != nil {
		return "", err
	}
	if kept := p.status().KeptVIPs(); len(kept) > 0 {
		notes += "; " + vipclient.DescribeKeptVIPs(kept)
	}
	if owned := ownedVIPs(p.status()); len(owned) > 0 {
		return fmt.Sprintf("drained, but no other host can serve %s: it stays here until one can", strings.Join(owned, ", ")) + notes, nil
	}
	if p.config.InGroup() && !p.config.UsesVIPs() {
		return "this host is marked as drained", nil
	}
	return "drained: this host owns no VIP" + notes, nil
}

// adviseOnPendingServices names the Services on the VIPs that are still here, and that no other host knows.
func (p *Process) adviseOnPendingServices() string {
	const maxServices = 3
	var advice []string
	s := p.status()
	for _, v := range s.VIPs {
		isKnownElsewhere := slices.ContainsFunc(v.Views, func(view speaker.View) bool { return view.Host != s.Host })
		if p.services == nil || v.Owner != s.Host || isKnownElsewhere {
			continue
		}
		for _, entry := range v.Addresses {
			address := speaker.IPOf(entry)
			for _, object := range p.services.ObjectsAt(address) {
				advice = append(advice, drift.PinAdvice(object, address))
			}
		}
	}
	return strings.Join(advice[:min(len(advice), maxServices)], "")
}

func hasLeftThisHost(s vipclient.Status, v speaker.VIPStatus) bool {
	return v.Owner != s.Host && !v.Converging
}

func isDrained(s vipclient.Status) bool {
	for _, v := range s.VIPs {
		if hasLeftThisHost(s, v) {
			continue
		}
		// With ARP, a host gives its addresses a long lifetime only if no other host could take them.
		hasNoSuccessor := s.HasLongLifetime
		if v.Mode.BGP() {
			hasNoSuccessor = v.Owner == s.Host && v.IsLastServer
		}
		mayStay := s.Draining && hasNoSuccessor
		if !mayStay {
			return false
		}
	}
	return true
}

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
		return "", fmt.Errorf("record that the host is no longer drained: %w", err)
	}
	if err := p.speaker.Undrain(ctx); err != nil {
		return "", err
	}
	if p.config.InGroup() && !p.config.UsesVIPs() {
		return "undrained: this host is back in service", nil
	}
	return "undrained: this host takes VIPs again", nil
}

func (p *Process) awaitStatus(ctx context.Context, condition func(vipclient.Status) bool) bool {
	const pollInterval = 10 * time.Millisecond
	ticker := time.NewTicker(pollInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return false
		case <-ticker.C:
		}
		if condition(p.status()) {
			return true
		}
	}
}
