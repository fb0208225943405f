// Package luastate encodes the routing model as the objects that the daemon pushes to the proxy's Lua code.
//
// Each object has a key, such as "host/shop.example", and an immutable JSON body. The proxy stores the body under its hash, and maps the
// key to that hash. So a key is also called a "pointer", which has nothing to do with Go's pointers. A State is the set of all objects.
//
// A struct declares each kind of body. Its tags give the JSON ([filter.Encode]), the strings that users may see ([filter.Filter]) and the
// description ([filter.DescribeFields]). Reordering its fields changes the hashes, so that an upgrade would push every such object again.
//
// gateway/plan compares two States to find what must be pushed, sync/nginx/luapush sends that, and sync/nginx/statelog stores it.
// This package does no I/O.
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

// Schema is the version of the format of pointers and bodies. The proxy rejects any other version.
// lua/headgate/control/schema.lua and package nginxconf have the same number, and tests compare them.
const Schema = 1

const globalSettingsKey = "setting/global"

// taskListKey is the key of the list of the plugins' tasks. The proxy starts a task as soon as it is listed.
const taskListKey = sharedKeyPrefix + plugins.TaskListName

// IsHostOrSNI reports whether the pointer is that of a virtual host or of a TLS server name.
func IsHostOrSNI(pointer string) bool {
	return strings.HasPrefix(pointer, "host/") || strings.HasPrefix(pointer, "sni/")
}

// IsEntryPoint reports whether the proxy starts to use an object as soon as its pointer is set. It reaches the other objects through such
// entry points, so a push must set these last.
func IsEntryPoint(pointer string) bool {
	return IsHostOrSNI(pointer) || pointer == taskListKey
}

// Hash is the name of a body: the first 128 bits of its SHA-256 as 32 hex digits.
func Hash(body []byte) string { return filter.Hash(body) }

// maxProfileNames is the size at which the cache of profile names is cleared. nginx.conf never has that many profiles (sets of proxy
// settings) at once, but each new Secret for backend TLS creates new profiles over time.
const maxProfileNames = 10_000

// Encoder encodes models incrementally. It recognizes the hosts, upstreams and certificates of the previous model by their memory
// address, so each unchanged item costs only one comparison. It is not safe for concurrent use.
type Encoder struct {
	routes       *routeEncoder
	certificates section[model.Certificate]
	hosts        section[model.Host]
	snis         section[model.Host]
	upstreams    upstreamSection
	allowLists   section[model.IPAllowList]
	shared       section[model.Shared]
	gateways     gatewaySection
	pages        pagedHosts // the rules of large Gateway API hosts, split into several objects, called pages

	logins       loginHosts
	loginNames   []model.HostName // the hostnames of logins
	loginDomains []model.HostName // the cookie domains that loginNames was computed from

	previousState State
}

// NewEncoder returns an encoder that remembers nothing yet.
func NewEncoder() *Encoder {
	return &Encoder{routes: newRouteEncoder(model.Profile{}), pages: pagedHosts{}, logins: loginHosts{}}
}

// Encode turns m into its objects. Equal models give equal states. If a model wrongly has a host or certificate twice, the first wins.
// The returned State is immutable, and the caller must not modify the lists of m afterwards.
func (e *Encoder) Encode(m *model.Model) State {
	hostsChanged := !sorted.SameSlice(e.hosts.items, m.Hosts)
	if e.routes.defaultProfile != m.Settings.DefaultProfile {
		// The encoding of every route depends on the default profile, so drop the cached hosts.
		e.hosts = section[model.Host]{}
		e.routes = newRouteEncoder(m.Settings.DefaultProfile)
		clear(e.pages)
	}
	if len(e.routes.byProfile) > maxProfileNames {
		clear(e.routes.byProfile)
	}
	var delta changes
	e.certificates.encode(&delta, m.Certificates, certificateSortsBefore, certificateObject)
	gatewayHostEncoder := newRuleEncoding(e.pages, e.routes)
	e.hosts.encode(&delta, m.Hosts, hostSortsBefore, func(h *model.Host) *Object { return e.hostObject(h, gatewayHostEncoder, &delta) })
	if hostsChanged || !slices.Equal(e.loginDomains, m.LoginDomains) {
		e.pages.dropDeletedHosts(m.Hosts)
		e.loginNames = e.logins.names(m)
		e.loginDomains = m.LoginDomains
	}
	e.snis.encode(&delta, m.Hosts, hostSortsBefore, sniObject)
	e.upstreams.encode(&delta, m.Upstreams)
	e.allowLists.encode(&delta, m.Clients, allowListSortsBefore, allowListObject)
	e.shared.encode(&delta, plugins.WithTaskList(m.Shared), sharedSortsBefore, sharedObject)
	gatewaysChanged := e.gateways.encode(m.Gateways, m.Settings.Classes)
	if gatewaysChanged {
		delta.needsRebuild = true
	}
	settings := newObject(globalSettingsKey, encodeSettings(m.Settings, e.loginNames))
	if old := e.previousState.Find(globalSettingsKey); old == nil || old.Hash != settings.Hash {
		delta.replaced = append(delta.replaced, replacement{old, settings})
	} else {
		settings = old // Reuse the unchanged object, so that it keeps its memory address.
	}
	next, ok := e.previousState.replace(delta.replaced)
	if delta.needsRebuild || !ok {
		next = e.assembleState(settings)
	}
	e.previousState = next
	return next
}

func (e *Encoder) hostObject(h *model.Host, gatewayHostEncoder ruleEncoding, delta *changes) *Object {
	e.logins.update(h)
	isIngressHost := h.Listener == ""
	if isIngressHost {
		return newObject(HostPointer(h), encodeIngressHost(h, e.routes))
	}
	// The rules of a large Gateway API host are split into pages, which are additional objects. encodeHost stores them in e.pages, but does
	// not record them in delta. So if this host has or had pages, patching the previous state is not enough.
	hadPages := e.pages[h.Key()] != nil
	object := gatewayHostEncoder.encodeHost(h)
	hasPages := e.pages[h.Key()] != nil
	if hadPages || hasPages {
		delta.needsRebuild = true
	}
	return object
}

// The model's lists are usually sorted, so sorting is rarely needed.
func (e *Encoder) assembleState(settings *Object) State {
	// e.snis has a nil entry for each host without a certificate of its own.
	var snis []*Object
	for _, o := range e.snis.objects {
		if o != nil {
			snis = append(snis, o)
		}
	}
	// These pointers all start with "setting/". They need sorting, because shared values can fall anywhere between the others.
	byKey := func(a, b *Object) int { return strings.Compare(a.Key, b.Key) }
	settingObjects := slices.Concat(e.allowLists.objects, []*Object{settings}, e.gateways.objects, e.pages.objects(), e.shared.objects)
	slices.SortStableFunc(settingObjects, byKey)
	// The sections follow the alphabetical order of their prefixes: cert/, host/, setting/, sni/, upstream/.
	all := slices.Concat(e.certificates.objects, e.hosts.objects, settingObjects, snis, e.upstreams.objects)
	if !isStrictlySorted(all, e.previousState.Objects()) {
		slices.SortStableFunc(all, byKey)
		all = slices.CompactFunc(all, func(a, b *Object) bool { return a.Key == b.Key })
	}
	return NewState(all...)
}

// isStrictlySorted reports whether the objects in all have ascending and unique keys.
//
// previous is the sorted list of the previous state, and only saves time. Two objects that were neighbors there are in order, which is
// cheaper to test than their keys.
func isStrictlySorted(all, previous []*Object) bool {
	for i := 1; i < len(all); i++ {
		left, right := all[i-1], all[i]
		for len(previous) > 0 && previous[0] != left && previous[0].Key <= left.Key {
			previous = previous[1:]
		}
		wereNeighbors := len(previous) > 1 && previous[0] == left && previous[1] == right
		if wereNeighbors {
			previous = previous[1:]
		} else if left.Key >= right.Key {
			return false
		}
	}
	return true
}

// HostPointer is the pointer of the object of a host.
func HostPointer(h *model.Host) string { return "host/" + h.Key().Text() }

func hostSortsBefore(a, b *model.Host) bool               { return a.Key().Compare(b.Key()) < 0 }
func certificateSortsBefore(a, b *model.Certificate) bool { return a.ID < b.ID }

func certificateObject(c *model.Certificate) *Object {
	if c.Keep {
		return &Object{Key: "cert/" + string(c.ID), Keep: true}
	}
	return newObject("cert/"+string(c.ID), encodeCertificate(c))
}

func sniObject(h *model.Host) *Object {
	if !h.TLS || h.Certificate == "" {
		return nil
	}
	nameWithClass := h.Name.InClass(h.Class) // The same hostname can have another certificate in another Ingress class.
	return newObject("sni/"+nameWithClass.Text(), filter.Append(make([]byte, 0, 64), serverName{Certificate: h.Certificate}))
}

func newObject(key string, body []byte) *Object {
	// Clone to drop the buffer's spare capacity, which would add up to megabytes with 50,000 routes.
	return &Object{Key: key, Hash: Hash(body), Body: bytes.Clone(body)}
}
