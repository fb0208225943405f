// Package luastate encodes the model as the objects that the daemon pushes to the proxy's Lua code. Each object is a name that points
// to an immutable JSON body, which is identified by its hash. gateway/plan compares two States to find what must be pushed,
// sync/nginx/luapush sends that, and sync/nginx/statelog stores it. This package does no I/O.
package luastate

import (
	"bytes"
	"slices"
	"strings"

	"headgate/gateway/filter"
	"headgate/gateway/filter/plugins"
	"headgate/gateway/model"
	"headgate/internal/sorted"
)

// Schema numbers the shape of pointers and bodies. The proxy refuses any other.
// lua/headgate/control/schema.lua and nginxconf write the same number; tests compare them.
const Schema = 1

// settingsPointer leads to what Lua needs of the settings.
const settingsPointer = "setting/global"

// Referring reports whether objects under this pointer refer to objects of other kinds: such
// pointers (host/, sni/) are set after those that they refer to (upstream/, cert/, setting/).
func Referring(pointer string) bool {
	return strings.HasPrefix(pointer, "host/") || strings.HasPrefix(pointer, "sni/")
}

// Hash is the name of a body: the first 128 bits of its SHA-256 as 32 hex digits.
func Hash(body []byte) string { return filter.Hash(body) }

// maxProfileNames is how many names of profiles are remembered before all are forgotten: nginx.conf could not hold as
// many profiles at once, but over time every Secret of peers makes new ones.
const maxProfileNames = 10_000

// Encoder encodes models. It remembers the objects of the last one by the identity of its parts, so
// that an unchanged host, upstream or certificate costs the comparison of a pointer. Not goroutine-safe.
type Encoder struct {
	profiles     *profileNames
	certificates section[model.Certificate]
	hosts, snis  section[model.Host]
	upstreams    upstreamSection
	clients      section[model.Clients]
	shared       section[model.Shared]
	gateways     gatewaySection
	pages        pagedHosts
	logins       loginHosts
	loginNames   []model.HostName
	loginDomains []model.HostName // from which loginNames was made
	copies       *checkCopies     // nil unless CopyChecks was called
	last         State
}

// NewEncoder returns an encoder that remembers nothing yet.
func NewEncoder() *Encoder {
	return &Encoder{profiles: newProfileNames(model.Profile{}), pages: pagedHosts{}, logins: loginHosts{}}
}

// Encode turns m into its objects. Equal models give equal states. Where a model breaks its promise
// and names a host or certificate twice, the first one counts. The State is never changed later, and the caller
// must not modify the lists of m either.
func (e *Encoder) Encode(m *model.Model) State {
	hostsChanged := !sorted.SameSlice(e.hosts.parts, m.Hosts)
	if e.profiles.inlined != m.Settings.DefaultProfile {
		// Routes name every profile but the default one.
		e.hosts, e.profiles = section[model.Host]{}, newProfileNames(m.Settings.DefaultProfile)
		clear(e.pages)
	}
	if len(e.profiles.names) > maxProfileNames {
		clear(e.profiles.names)
	}
	var c changes
	e.certificates.encode(&c, m.Certificates, certificateBefore, certificateObject)
	rules := newRuleEncoding(e.pages, e.profiles)
	e.hosts.encode(&c, m.Hosts, hostBefore, func(h *model.Host) *Object {
		e.logins.update(h)
		if e.copies != nil {
			h = e.copies.withCopies(h, m.Settings.DefaultProfile)
		}
		if h.Listener == "" {
			return newObject(HostPointer(h), hostBody(h, e.profiles))
		}
		hadPages := e.pages[h.Key()] != nil
		o := rules.host(h)
		c.more = c.more || hadPages || e.pages[h.Key()] != nil
		return o
	})
	if hostsChanged || !slices.Equal(e.loginDomains, m.LoginDomains) {
		e.pages.forget(m.Hosts)
		e.loginNames = e.logins.names(m)
		e.loginDomains = m.LoginDomains
	}
	e.snis.encode(&c, m.Hosts, hostBefore, sniObject)
	e.upstreams.encode(&c, m.Upstreams)
	e.clients.encode(&c, m.Clients, clientsBefore, clientsObject)
	e.shared.encode(&c, plugins.WithTaskList(m.Shared), sharedBefore, sharedObject)
	c.more = e.gateways.encode(m.Gateways, m.Settings.Classes) || c.more
	settings := newObject(settingsPointer, encodeSettings(m.Settings, e.loginNames))
	if old := e.last.Find(settingsPointer); old == nil || old.Hash != settings.Hash {
		c.replaced = append(c.replaced, replacement{old, settings})
	} else {
		settings = old
	}
	next, ok := e.last.replace(c.replaced)
	if c.more || !ok {
		next = e.together(settings)
	}
	e.last = next
	return next
}

// together makes one list of the sections, in the order of their pointers: as the lists of a model are mostly sorted,
// there is nothing to sort then.
func (e *Encoder) together(settings *Object) State {
	var snis []*Object
	for _, o := range e.snis.objects {
		if o != nil {
			snis = append(snis, o)
		}
	}
	// The pointers of all these begin as that of the settings. Those of shared values may stand anywhere among them.
	byPointer := func(a, b *Object) int { return strings.Compare(a.Pointer, b.Pointer) }
	named := slices.Concat(e.clients.objects, []*Object{settings}, e.gateways.objects, e.pages.objects(), e.shared.objects)
	slices.SortStableFunc(named, byPointer)
	all := slices.Concat(e.certificates.objects, e.hosts.objects, named, snis, e.upstreams.objects)
	if !rising(all, e.last.Objects()) {
		slices.SortStableFunc(all, byPointer)
		all = slices.CompactFunc(all, func(a, b *Object) bool { return a.Pointer == b.Pointer })
	}
	return NewState(all...)
}

// rising reports whether the pointers are sorted, each once. It does not read objects that are neighbours in a sorted list, too.
func rising(all, sorted []*Object) bool {
	for i := 1; i < len(all); i++ {
		for len(sorted) > 0 && sorted[0] != all[i-1] && sorted[0].Pointer <= all[i-1].Pointer {
			sorted = sorted[1:]
		}
		if len(sorted) > 1 && sorted[0] == all[i-1] && sorted[1] == all[i] {
			sorted = sorted[1:]
		} else if all[i-1].Pointer >= all[i].Pointer {
			return false
		}
	}
	return true
}

// HostPointer is the pointer of the object of a host.
func HostPointer(h *model.Host) string { return "host/" + h.Key().Text() }

func hostBefore(a, b *model.Host) bool               { return a.Key().Compare(b.Key()) < 0 }
func certificateBefore(a, b *model.Certificate) bool { return a.ID < b.ID }

func certificateObject(c *model.Certificate) *Object {
	if c.Keep {
		return &Object{Pointer: "cert/" + string(c.ID), Keep: true}
	}
	return newObject("cert/"+string(c.ID), encodeCertificate(c))
}

// sniObject leads from a host to the certificate of its own; nil where it has none.
func sniObject(h *model.Host) *Object {
	if !h.TLS || h.Certificate == "" {
		return nil
	}
	var j jsonWriter
	j.object(func() { j.field(fieldCertificate).text(string(h.Certificate)) })
	return newObject("sni/"+h.Name.In(h.Class).Text(), j.buf)
}

func newObject(pointer string, body []byte) *Object {
	// A copy without spare memory: at 50,000 routes what the writers leave over takes megabytes.
	return &Object{Pointer: pointer, Hash: Hash(body), Body: bytes.Clone(body)}
}
