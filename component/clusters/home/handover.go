package home

import (
	"cmp"
	"net/netip"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/compose"
	"headgate/gateway/ipam"
	"headgate/gateway/snapshot"
)

// handover makes a change of the home invisible to clients. An object in the new home inherits the IP addresses and sticky sessions of the
// object with the same name in the old home.
//
// Each entry of Addresses and Sessions names the inheriting object by its UID. So an entry has no effect while the old home is served, and
// none on an object that is deleted and created again.
//
// A handover is immutable once it has been published. Its JSON is saved in a file, and sent to the other gateway hosts.
type handover struct {
	// Number is the version; the hosts keep the handover with the highest Number. It is 0 if the home was never changed.
	Number    uint64             `json:"number"`
	To        string             `json:"to"`
	Addresses []carriedAddresses `json:"addresses,omitempty"`
	Sessions  []carriedSessions  `json:"sessions,omitempty"`
	// Webhook is the Secret with the admission webhook's CA. It is used until the home has such a Secret of its own.
	Webhook *storedSecret `json:"webhook,omitempty"`
}

type objectRef struct {
	Object claim.Key `json:"object"`
	UID    string    `json:"uid"`
}

// carriedAddresses overrides the addresses in the status of a Service or Gateway, until headgate has written them to the real status.
type carriedAddresses struct {
	objectRef
	Addresses []netip.Addr `json:"addresses"`
	// Replaces holds the addresses that were in the real status when the home was changed. As soon as the status differs from them, headgate
	// has written it, and the override ends. The list is usually empty, unless the new home was the home once before.
	Replaces []netip.Addr `json:"replaces,omitempty"`
}

// carriedSessions keeps the sticky sessions of a Service or route valid. Their cookies are keyed with the UID of the original object.
type carriedSessions struct {
	objectRef
	FormerUID string `json:"formerUid"`
}

// storedSecret is a Secret that can be saved. Unlike snapshot.Secret, it does not hide its data in JSON.
type storedSecret struct {
	Meta snapshot.Meta     `json:"meta"`
	Type string            `json:"type"`
	Data map[string][]byte `json:"data"`
}

func storeSecret(s *snapshot.Secret) storedSecret {
	return storedSecret{Meta: s.Meta, Type: s.Type, Data: s.Data}
}

func (s storedSecret) secret() *snapshot.Secret {
	return &snapshot.Secret{Meta: s.Meta, Type: s.Type, Data: s.Data}
}

func (h *handover) empty() bool { return len(h.Addresses)+len(h.Sessions) == 0 && h.Webhook == nil }

type gatewayState struct {
	objects *snapshot.Snapshot
	result  *compose.Result
}

// next keeps the entries of h that the current home needs, because the hosts go on serving that home for a moment, or permanently if the
// change fails.
func (h *handover) next(current gatewayState, newHomeObjects *snapshot.Snapshot, webhookSecret snapshot.Key) *handover {
	result := &handover{}
	for _, entry := range h.Addresses {
		if entry.findByUID(current.objects) != nil {
			result.Addresses = append(result.Addresses, entry)
		}
	}
	for _, entry := range h.Sessions {
		if entry.findByUID(current.objects) != nil {
			result.Sessions = append(result.Sessions, entry)
		}
	}
	for _, lease := range current.result.Leases {
		result.carryAddresses(lease, findByName(newHomeObjects, lease.Owner))
	}
	// The key of a sticky cookie is derived from the UID of its object, so the successor must go on using the old object's UID. If the old
	// object has itself inherited a UID in an earlier change (FormerUID), pass on that one.
	for _, key := range stickyObjects(current) {
		old, successor := findByName(current.objects, key), findByName(newHomeObjects, key)
		if old != nil && successor != nil {
			former := cmp.Or(old.Metadata().FormerUID, old.Metadata().UID)
			ref := objectRef{Object: key, UID: successor.Metadata().UID}
			result.Sessions = append(result.Sessions, carriedSessions{objectRef: ref, FormerUID: former})
		}
	}
	if secret := findSecret(current.objects, webhookSecret); secret != nil && findSecret(newHomeObjects, webhookSecret) == nil {
		result.Webhook = new(storeSecret(secret))
	}
	return result
}

func (h *handover) carryAddresses(lease ipam.Lease, successor snapshot.Object) {
	status := addressStatus(successor)
	addresses := ipam.IPsOf(lease.Served)
	if status == nil || len(addresses) == 0 || slices.Equal(status.Addresses, addresses) {
		return
	}
	// Never override a status that another controller has written. The preview of the change then reports the addresses as lost.
	isEmpty := len(status.Addresses) == 0 && !status.HasHostname
	if status.WrittenByHeadgate || isEmpty {
		ref := objectRef{Object: lease.Owner, UID: successor.Metadata().UID}
		h.Addresses = append(h.Addresses, carriedAddresses{objectRef: ref, Addresses: addresses, Replaces: status.Addresses})
	}
}

// withoutFinished returns h itself if there is nothing to drop.
func (h *handover) withoutFinished(objects *snapshot.Snapshot) *handover {
	result := *h
	result.Addresses = slices.DeleteFunc(slices.Clone(h.Addresses), func(entry carriedAddresses) bool {
		object := entry.findByUID(objects)
		return object != nil && !entry.isStatusUnchanged(object)
	})
	if h.Webhook != nil {
		// A Secret with the same UID is the original in the old home. Another UID means that the new home has created its own.
		if homeSecret := findSecret(objects, h.Webhook.Meta.Key); homeSecret != nil && homeSecret.UID != h.Webhook.Meta.UID {
			result.Webhook = nil
		}
	}
	if len(result.Addresses) == len(h.Addresses) && result.Webhook == h.Webhook {
		return h
	}
	return &result
}

func (c carriedAddresses) isStatusUnchanged(object snapshot.Object) bool {
	status := addressStatus(object)
	return status != nil && slices.Equal(status.Addresses, c.Replaces)
}

func stickyObjects(current gatewayState) (keys []claim.Key) {
	for u := range current.result.Model.Upstreams.All() {
		if u.Cookie != nil && u.Cookie.Key != "" {
			keys = append(keys, claim.Key{Kind: "Service", Key: claim.ServiceOf(u.ID)})
		}
	}
	for _, route := range current.objects.HTTPRoutes {
		for _, rule := range route.Spec.Rules {
			if rule.SessionPersistence != nil {
				keys = append(keys, claim.Key{Kind: "HTTPRoute", Key: route.Key})
			}
		}
	}
	for _, route := range current.objects.GRPCRoutes {
		for _, rule := range route.Spec.Rules {
			if rule.SessionPersistence != nil {
				keys = append(keys, claim.Key{Kind: "GRPCRoute", Key: route.Key})
			}
		}
	}
	return slices.Compact(keys)
}

func (r objectRef) findByUID(s *snapshot.Snapshot) snapshot.Object {
	if object := findByName(s, r.Object); object != nil && object.Metadata().UID == r.UID {
		return object
	}
	return nil
}

func findByName(s *snapshot.Snapshot, key claim.Key) snapshot.Object {
	if kind, known := snapshot.KindNamed(key.Kind); known {
		return kind.Find(s, key.Key)
	}
	return nil
}

func findSecret(s *snapshot.Snapshot, key snapshot.Key) *snapshot.Secret {
	secret, _ := findByName(s, claim.Key{Kind: "Secret", Key: key}).(*snapshot.Secret)
	return secret
}

func addressStatus(object snapshot.Object) *snapshot.AddressStatus {
	switch o := object.(type) {
	case *snapshot.Gateway:
		return &o.Status
	case *snapshot.Service:
		if o.LoadBalancer != nil {
			return &o.LoadBalancer.Status
		}
	}
	return nil
}
