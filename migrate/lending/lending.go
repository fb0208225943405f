// Package lending finds the objects that a part of a site needs, so that the part can be linted alone. Giving all Services, Secrets and
// policies to each part would take quadratic time, so a part gets those whose namespace and name it mentions. References have many forms,
// such as URLs and snippets, so this package looks for words and knows none of those forms. A needless document does no harm.
package lending

import (
	"bytes"
	"cmp"
	"encoding/json"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"headgate/gateway/snapshot"
	"headgate/internal/lazyregexp"
	"headgate/sync/source/manifests"
)

var (
	wordOrEscape = lazyregexp.New(`\\u[0-9a-f]{4}|\\.|[a-z0-9_.-]+`)
	plainName    = lazyregexp.New(`^[a-z0-9_.-]+$`)
	addressLike  = lazyregexp.New(`[0-9a-f]*[.:][0-9a-f.:]+`)
)

// Lender holds the documents that the parts can share, by their positions in documents.
type Lender struct {
	documents   []manifests.Raw
	commonWords map[string]bool
	always      []int
	// byName is indexed by namespace, and then by the word that calls for a document.
	byName map[string]map[string][]int
	// byAddress has the LoadBalancer Services, which can conflict over an address without naming each other.
	byAddress map[string][]int
	// balancers has the same Services, which also compete for the free addresses of the pools.
	balancers []int
}

// anyName is a word that every part mentions. It is also the namespace of the objects that have none.
const anyName = ""

// maxLentBalancers keeps the time linear. With more LoadBalancer Services, only a part that has them all shows whether the pools run out.
const maxLentBalancers = 100

// New indexes the documents. Every part counts as mentioning the text common, such as the configuration.
func New(documents []manifests.Raw, common []byte) *Lender {
	l := &Lender{documents: documents, commonWords: wordsOf(common), byName: map[string]map[string][]int{}, byAddress: map[string][]int{}}
	for at, d := range documents {
		l.index(at, d)
	}
	return l
}

func (l *Lender) index(at int, d manifests.Raw) {
	var object struct {
		Metadata struct{ Labels map[string]string }
		Spec     struct {
			Type       string
			From       []struct{ Namespace string }
			TargetRefs []struct{ Name string }
		}
	}
	_ = json.Unmarshal(d.JSON, &object) // The part that has all documents reports a malformed one.
	namespace, names := d.Key.Namespace, []string{d.Key.Name}
	switch d.Kind {
	case "Service", "Secret", "ConfigMap", snapshot.KindEdgePolicy:
	case "Namespace":
		namespace = anyName
	case "EndpointSlice":
		names = []string{object.Metadata.Labels["kubernetes.io/service-name"]}
	case "ReferenceGrant", "BackendTLSPolicy":
		names = nil
		for _, from := range object.Spec.From {
			names = append(names, from.Namespace)
		}
		for _, target := range object.Spec.TargetRefs {
			names = append(names, target.Name)
		}
	default:
		if _, isForeignPolicy := snapshot.ForeignKind(d.APIVersion, d.Kind); !isForeignPolicy {
			l.always = append(l.always, at)
			return
		}
		names = []string{anyName} // It can select objects by their labels, but only in its own namespace.
	}
	if l.byName[namespace] == nil {
		l.byName[namespace] = map[string][]int{}
	}
	for _, name := range names {
		if !plainName.MatchString(cmp.Or(namespace, "-") + name) {
			l.always = append(l.always, at)
		}
		l.byName[namespace][name] = append(l.byName[namespace][name], at)
	}
	if object.Spec.Type == string(snapshot.ServiceLoadBalancer) {
		l.balancers = append(l.balancers, at)
		for _, address := range addressesIn(d.JSON) {
			l.byAddress[address] = append(l.byAddress[address], at)
		}
	}
}

// Find returns the sorted positions of the documents that a part mentions, or that those mention in turn.
func (l *Lender) Find(part []manifests.Raw) []int {
	words := maps.Clone(l.commonWords)
	words[anyName] = true
	found := map[int]bool{}
	unread := slices.Clone(part)
	take := func(positions []int) {
		for _, at := range positions {
			if !found[at] {
				found[at] = true
				unread = append(unread, l.documents[at])
			}
		}
	}
	if len(l.balancers) <= maxLentBalancers && slices.ContainsFunc(part, mayTakeAnAddress) {
		take(l.balancers)
	}
	for take(l.always); len(unread) > 0; {
		reading := unread
		unread = nil
		for _, d := range reading {
			words[d.Key.Namespace] = true
			maps.Copy(words, wordsOf(d.JSON))
			for _, address := range addressesIn(d.JSON) {
				take(l.byAddress[address])
			}
		}
		for namespace := range words {
			forCommonKeys(l.byName[namespace], words, take)
		}
	}
	return slices.Sorted(maps.Keys(found))
}

func mayTakeAnAddress(d manifests.Raw) bool {
	return d.Kind == "Gateway" || d.Kind == "Service" && bytes.Contains(d.JSON, []byte(snapshot.ServiceLoadBalancer))
}

// forCommonKeys iterates over the smaller of the two maps.
func forCommonKeys(byName map[string][]int, words map[string]bool, take func([]int)) {
	if len(words) < len(byName) {
		for word := range words {
			take(byName[word])
		}
		return
	}
	for name, positions := range byName {
		if words[name] {
			take(positions)
		}
	}
}

// wordsOf includes the labels of each DNS name, such as the Service and the namespace in auth.login.svc.
func wordsOf(text []byte) map[string]bool {
	words := map[string]bool{}
	for _, word := range wordOrEscape.FindAllString(string(bytes.ToLower(text)), -1) {
		words[word] = true
		for label := range strings.SplitSeq(word, ".") {
			words[label] = true
		}
	}
	return words
}

func addressesIn(text []byte) (addresses []string) {
	for _, word := range addressLike.FindAllString(string(bytes.ToLower(text)), -1) {
		if address, err := netip.ParseAddr(word); err == nil {
			addresses = append(addresses, address.String())
		}
	}
	return addresses
}
