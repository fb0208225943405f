package repolint

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"headgate/gateway/snapshot"
	"headgate/internal/lazyregexp"
	"headgate/migrate/gitops"
	"headgate/ops/lint"
)

// A route's Services, Secrets and classes may belong to a unit of another variant. Lending all of them to every variant would be
// quadratic, so a variant gets those whose namespace and name it mentions. References have many forms, such as URLs and snippets, so this
// file looks for words and knows none of those forms. A needless document does no harm.

var (
	wordOrEscape = lazyregexp.New(`\\u[0-9a-f]{4}|\\.|[a-z0-9_.-]+`)
	plainName    = lazyregexp.New(`^[a-z0-9_.-]+$`)
	addressLike  = lazyregexp.New(`[0-9a-f]*[.:][0-9a-f.:]+`)
)

// lender holds the documents that variants can share, by their positions in documents.
type lender struct {
	documents []gitops.Document
	always    []int
	// byName is indexed by namespace, and then by the word that calls for a document. Objects without a namespace are under "".
	byName map[string]map[string][]int
	// byAddress has the LoadBalancer Services, which can conflict over an address without naming each other.
	byAddress map[string][]int
	// balancers has the same Services, which also compete for the free addresses of the pools.
	balancers []int
}

// maxLentBalancers keeps the time linear. With more LoadBalancer Services, only the first variant shows whether the pools run out.
const maxLentBalancers = 100

// lendReferenced gives the first variant all documents, so that whatever concerns them together is reported once.
func lendReferenced(variants []*variant, documents []gitops.Document, named []lint.File, options lint.Options) {
	l := lender{documents: documents, byName: map[string]map[string][]int{}, byAddress: map[string][]int{}}
	var all []int
	isLent := map[string]bool{} // Only the first document with an ID is ever lent.
	for i, d := range documents {
		if id := idOf(d); !isJudged(d) && !isLent[id] {
			isLent[id] = true
			all = append(all, i)
			l.index(i, d)
		}
	}
	// The named files may rely on the default namespace without mentioning it.
	common := fmt.Appendf(nil, "%s %+v", options.Namespace, options.Config)
	for _, f := range named {
		common = append(append(common, ' '), f.Content...)
	}
	commonWords := wordsOf(common)
	for i, v := range variants {
		lent := all
		if i > 0 {
			lent = l.find(v, maps.Clone(commonWords))
		}
		for _, at := range lent {
			if _, found := v.byID[idOf(documents[at])]; !found {
				v.add(documents[at])
			}
		}
	}
}

func (l *lender) index(at int, d gitops.Document) {
	var object struct {
		Metadata struct{ Labels map[string]string }
		Spec     struct {
			Type       string
			From       []struct{ Namespace string }
			TargetRefs []struct{ Name string }
		}
	}
	_ = json.Unmarshal(d.JSON, &object) // The document's own variant reports a malformed one.
	namespace, names := d.Key.Namespace, []string{d.Key.Name}
	switch d.Kind {
	case "Service", "Secret", "ConfigMap":
	case "Namespace":
		namespace = ""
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
		l.always = append(l.always, at)
		return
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

// find returns the sorted positions of the documents that a variant mentions, or that those mention in turn.
func (l *lender) find(v *variant, words map[string]bool) []int {
	words[""] = true
	found := map[int]bool{}
	unread := slices.Clone(v.documents)
	take := func(positions []int) {
		for _, at := range positions {
			if !found[at] {
				found[at] = true
				unread = append(unread, l.documents[at])
			}
		}
	}
	if len(l.balancers) <= maxLentBalancers && slices.ContainsFunc(v.documents, mayTakeAnAddress) {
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

func mayTakeAnAddress(d gitops.Document) bool {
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
