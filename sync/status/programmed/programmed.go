// Package programmed finds out whether the hosts that hold the addresses of a Gateway have applied it. The status writer asks, and
// need not run on one of them: the question then travels through the VIP processes to the holder's daemon.
package programmed

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"slices"
	"sync/atomic"

	apimeta "k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"headgate/gateway/ipam"
	"headgate/gateway/snapshot"
	"headgate/gateway/translate/gatewayapi"
	"headgate/internal/socket"
)

const maxQuestionBytes = 4096

// Question names one version of a Gateway or ListenerSet. Hosts of different releases exchange it, and the Answer.
type Question struct {
	Kind       string       `json:"kind"`
	Key        snapshot.Key `json:"key"`
	UID        string       `json:"uid"`
	Generation int64        `json:"generation"`
	// Address is the one that the asked host holds, if any.
	Address netip.Addr `json:"address,omitzero"`
}

// Answer says what is not served. The zero value confirms everything.
type Answer struct {
	// Pending says why nothing is.
	Pending string `json:"pending,omitempty"`
	// Closed are indexes of listeners.
	Closed []int `json:"closed,omitempty"`
}

// Whole stands for the object itself in Answer.Why.
const Whole = -1

// Why says why a listener is not programmed; "" if it is.
func (a Answer) Why(listener int) string {
	if a.Pending == "" && slices.Contains(a.Closed, listener) {
		return "the edge host that holds the address does not serve this listener: see headgate status there"
	}
	return a.Pending
}

// Applied is what this host serves.
type Applied struct {
	Statuses *gatewayapi.Statuses
	Leases   []ipam.Lease
	// VIPs are those of the configuration.
	VIPs []netip.Addr
}

// Host answers for this edge host, and asks the others. Its methods may be called from any goroutine.
type Host struct {
	// AskHolder sends a question to the daemon of the host that holds a VIP. The answer is nil if that is this host.
	AskHolder func(ctx context.Context, vip netip.Addr, question []byte) (host string, answer []byte, err error)

	applied atomic.Pointer[Applied]
}

// Set is called after each pass that was applied.
func (h *Host) Set(a Applied) { h.applied.Store(&a) }

// Ask combines the answers of this host and of all that hold an address of the object.
func (h *Host) Ask(ctx context.Context, q Question) Answer {
	all, vips := h.answer(q)
	for _, q.Address = range vips {
		var a Answer
		question, _ := json.Marshal(q) // strings and numbers
		host, text, err := h.AskHolder(ctx, q.Address, question)
		if err == nil && text != nil {
			err = json.Unmarshal(text, &a)
		}
		if err != nil {
			return Answer{Pending: fmt.Sprintf("address %s: %v", q.Address, err)}
		}
		if a.Pending != "" {
			return Answer{Pending: fmt.Sprintf("edge host %s holds %s: %s", host, q.Address, a.Pending)}
		}
		all.Closed = append(all.Closed, a.Closed...)
	}
	return all
}

// ServeHTTP answers a Question of another host.
func (h *Host) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var q Question
	if err := json.NewDecoder(io.LimitReader(r.Body, maxQuestionBytes)).Decode(&q); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	a, _ := h.answer(q)
	socket.WriteJSON(w, http.StatusOK, a)
}

// answer speaks for this host. Unless the object is pending, it also returns the VIPs on which it is served.
func (h *Host) answer(q Question) (a Answer, vips []netip.Addr) {
	applied := h.applied.Load()
	if applied == nil {
		return Answer{Pending: "the daemon has not applied anything since its start"}, nil
	}
	p := applied.parent(q)
	switch {
	case p.Meta == nil || p.UID != q.UID || p.Generation != q.Generation:
		return Answer{Pending: "this generation is not applied yet"}, nil
	case !isProgrammed(p.conditions):
		return Answer{Pending: "it is not served: see headgate status"}, nil
	}
	vips, served := applied.vips(p.gateway)
	if !served || q.Address.IsValid() && !slices.Contains(vips, q.Address) {
		return Answer{Pending: "the address is not served yet"}, nil
	}
	for i, conditions := range p.listeners {
		if !isProgrammed(conditions) {
			a.Closed = append(a.Closed, i)
		}
	}
	return a, vips
}

func isProgrammed(conditions []metav1.Condition) bool {
	return apimeta.IsStatusConditionTrue(conditions, "Programmed")
}

// parent is what Gateways and ListenerSets have in common.
type parent struct {
	*snapshot.Meta
	gateway    snapshot.Key
	conditions []metav1.Condition
	listeners  [][]metav1.Condition
}

func (a *Applied) parent(q Question) (p parent) {
	if s := gatewayapi.FindStatus(a.Statuses.Gateways, q.Key); s != nil && q.Kind == gatewayapi.KindGateway {
		p = parent{Meta: s.Meta, gateway: s.Key, conditions: s.Status.Conditions}
		for _, l := range s.Status.Listeners {
			p.listeners = append(p.listeners, l.Conditions)
		}
	}
	if s := gatewayapi.FindStatus(a.Statuses.ListenerSets, q.Key); s != nil && q.Kind == gatewayapi.KindListenerSet {
		p = parent{Meta: s.Meta, gateway: s.Gateway.Key, conditions: s.Status.Conditions}
		for _, l := range s.Status.Listeners {
			p.listeners = append(p.listeners, l.Conditions)
		}
	}
	return p
}

// vips returns the addresses of a Gateway that move between hosts.
func (a *Applied) vips(gateway snapshot.Key) (vips []netip.Addr, served bool) {
	s := gatewayapi.FindStatus(a.Statuses.Gateways, gateway)
	if s == nil || s.OnHosts {
		return a.VIPs, s != nil
	}
	for _, address := range s.Status.Addresses {
		if ip, err := netip.ParseAddr(address.Value); err == nil && slices.Contains(a.VIPs, ip) {
			vips = append(vips, ip)
		}
	}
	for _, lease := range a.Leases {
		if lease.Owner.Kind == gatewayapi.KindGateway && lease.Owner.Key == gateway {
			for _, assigned := range lease.Assigned {
				if !slices.Contains(lease.Served, assigned) {
					return nil, false
				}
			}
			vips = append(vips, ipam.Addresses(lease.Assigned)...)
		}
	}
	return vips, true
}
