package core

import (
	"cmp"
	"strings"

	"headgate/gateway/compose/internal/collection"
	"headgate/gateway/compose/internal/versions"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// Unit is the smallest thing that an incremental build rebuilds. It is one of three things. If Object is empty, it is one host with the
// paths of all its Ingresses. If Object starts with policyPrefix ("#"), it is one EdgePolicy. Otherwise it is one Gateway API route with
// all its hosts.
type Unit struct {
	Host   model.HostName
	Class  model.ClassName // the Ingress class of Host; the same hostname can exist once in each class that has its own addresses
	Object versions.ObjectName
}

func (u Unit) Policy() (snapshot.Key, bool) {
	text, isPolicy := strings.CutPrefix(string(u.Object), policyPrefix)
	namespace, name, _ := strings.Cut(text, "/")
	return snapshot.Key{Namespace: namespace, Name: name}, isPolicy
}

func (u Unit) Compare(o Unit) int {
	return cmp.Or(cmp.Compare(u.Host, o.Host), cmp.Compare(u.Class, o.Class), cmp.Compare(u.Object, o.Object))
}

// policyPrefix starts the Object name of a policy's unit, as in "#shop/login". It cannot occur in a namespace name.
const policyPrefix = "#"

// HostUnit returns the unit that stands for a host of Ingresses.
func HostUnit(key model.HostKey) Unit { return Unit{Host: key.Name, Class: key.Class} }

// PolicyUnit returns the unit that stands for an EdgePolicy.
func PolicyUnit(key snapshot.Key) Unit {
	return Unit{Object: versions.ObjectName(policyPrefix + key.String())}
}

func (in *Inputs) MarkUnit(u Unit) {
	if key, isPolicy := u.Policy(); isPolicy {
		in.MarkPolicy(key)
	} else if u.Object != "" {
		in.DirtyRoutes[u.Object] = struct{}{}
	} else {
		hostKey := u.Host.InClass(u.Class)
		in.DirtyHosts[hostKey] = struct{}{}
	}
}

func (in *Inputs) MarkPolicy(key snapshot.Key) {
	collection.InitAndPut(&in.DirtyPolicies, key, struct{}{})
}

// KeyOfProvider returns the dependency key of an identity provider.
//
// Each unit records the keys of the Services that it depends on, and is rebuilt when one of them changes. Other dependencies reuse
// that mechanism through made-up keys. Their namespace starts with "#", so they never collide with a real Service.
func KeyOfProvider(id string) snapshot.Key { return snapshot.Key{Namespace: "#provider", Name: id} }

// KeyOfGrants returns the dependency key for the ReferenceGrants between two namespaces.
func KeyOfGrants(from, to string) snapshot.Key {
	return snapshot.Key{Namespace: "#grants", Name: from + "/" + to}
}

// KeyOfTrust returns the dependency key for the set of identity headers that a Service trusts.
func KeyOfTrust(service snapshot.Key) snapshot.Key {
	return snapshot.Key{Namespace: "#trust", Name: service.String()}
}

// KeyOfName returns the dependency key for the hostname in a URL, such as an auth-url.
func KeyOfName(name string) snapshot.Key {
	return snapshot.Key{Namespace: "#" + model.URLVariant, Name: name}
}
