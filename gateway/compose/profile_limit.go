package compose

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/fairshare"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// maxProfiles is how many profiles the objects of one namespace may ask for. Each costs every reload about 2 ms and 100 KiB:
// without a limit, one namespace of a thousand values that are all valid would let no reload of anybody's come to an end.
const maxProfiles = 500

// maxProfilesOfAll is how many all namespaces may ask for together.
const maxProfilesOfAll = 4000

// wanted is a profile that an object asks for.
type wanted struct {
	profile model.Profile
	by      *claim.Claim // the oldest of the host that does
}

// wish names a profile of a namespace.
type wish struct {
	namespace string
	profile   model.Profile
}

// profileWishes counts the hosts that ask for each profile of a namespace, and holds the ones that it does not get.
type profileWishes struct {
	hosts   map[string]map[model.Profile]int
	denied  map[wish]struct{}
	over    map[string]struct{} // namespaces that do not get all
	changed map[string]struct{} // namespaces of which a host was made again
	most    int                 // that a namespace gets, when that was decided last
}

func newProfileWishes() profileWishes {
	return profileWishes{
		hosts: map[string]map[model.Profile]int{}, denied: map[wish]struct{}{}, over: map[string]struct{}{}, changed: map[string]struct{}{},
	}
}

func (p *profileWishes) use(all []wanted) {
	for _, w := range all {
		p.changed[w.by.Meta.Namespace] = struct{}{}
		if p.hosts[w.by.Meta.Namespace] == nil {
			p.hosts[w.by.Meta.Namespace] = map[model.Profile]int{}
		}
		p.hosts[w.by.Meta.Namespace][w.profile]++
	}
}

func (p *profileWishes) unuse(all []wanted) {
	for _, w := range all {
		p.changed[w.by.Meta.Namespace] = struct{}{}
		of := p.hosts[w.by.Meta.Namespace]
		if of[w.profile]--; of[w.profile] == 0 {
			delete(of, w.profile)
		}
		if len(of) == 0 {
			delete(p.hosts, w.by.Meta.Namespace)
		}
	}
}

// wish notes that a route asks for a profile, and says why it does not get it, or "". Profiles that differ from the default
// only in a common body cap or in having filters are few, and free.
func (h *hostBuild) wish(c *candidate, p model.Profile) string {
	usual := p
	usual.Steps = false
	if p.BodyClass.Shared() || h.isConfiguredBody(p.BodyClass.Bytes()) {
		usual.BodyClass = h.profile.BodyClass
	}
	if usual == h.profile {
		return ""
	}
	namespace := c.version.Meta.Namespace
	key := wish{namespace, p}
	at, known := h.wantedAt[key]
	switch {
	case !known:
		store(&h.wantedAt, key, len(h.wanted))
		h.wanted = append(h.wanted, wanted{p, c.version.Claim})
	case claim.CompareAge(c.version.Claim, h.wanted[at].by) < 0:
		h.wanted[at].by = c.version.Claim
	}
	if _, denied := h.wishes.denied[key]; !denied {
		return ""
	}
	h.problems = append(h.problems, c.version.Problem(c.fields().Whole, problem.TooManySettings, fmt.Sprintf(
		"the annotations of namespace %s ask nginx for too many different combinations of protocol, TLS, buffers and retries (at most %d, and fewer "+
			"where many namespaces ask for many): those of the oldest %[3]s are served, and this path answers 503; write the values that other "+
			"%[3]s of the namespace have",
		namespace, h.mostProfiles, c.version.Object.Plural())))
	return "its namespace asks for too many different settings"
}

// limitProfiles decides who gets what, and makes hosts again for which that has changed.
func (b *Builder) limitProfiles() {
	if len(b.wishes.changed) == 0 {
		return
	}
	if most := b.profileShare(); most != b.wishes.most {
		b.wishes.most = most
		for namespace := range b.wishes.hosts {
			b.wishes.changed[namespace] = struct{}{}
		}
	}
	for namespace := range b.wishes.changed {
		_, over := b.wishes.over[namespace]
		switch {
		case len(b.wishes.hosts[namespace]) > b.wishes.most:
			b.deny(namespace, b.oldestWishes(namespace)[b.wishes.most:])
		case over:
			b.deny(namespace, nil)
		}
	}
	b.buildHosts() // what they ask for is the same as before
	clear(b.wishes.changed)
}

// profileShare is how many profiles a namespace gets.
func (b *Builder) profileShare() int {
	asked := make([]int64, 0, len(b.wishes.hosts))
	for _, profiles := range b.wishes.hosts {
		asked = append(asked, int64(min(len(profiles), b.mostProfiles)))
	}
	most := min(b.mostProfiles, profilesBesideServers(b.wishes.hosts, len(b.servers.list.Servers)))
	return int(min(int64(most), fairshare.Level(asked, b.profileRoom)))
}

// oldestWishes lists the profiles of a namespace, those of the oldest objects first.
func (b *Builder) oldestWishes(namespace string) []model.Profile {
	oldest := map[model.Profile]*claim.Claim{}
	for _, out := range b.units {
		for _, w := range out.wanted {
			if w.by.Meta.Namespace != namespace {
				continue
			}
			if before := oldest[w.profile]; before == nil || claim.CompareAge(w.by, before) < 0 {
				oldest[w.profile] = w.by
			}
		}
	}
	list := slices.Collect(maps.Keys(oldest))
	slices.SortFunc(list, func(x, y model.Profile) int {
		if order := claim.CompareAge(oldest[x], oldest[y]); order != 0 {
			return order
		}
		return cmp.Compare(x.Name(), y.Name()) // of one object: the names of its Services make TLS identities differ
	})
	return list
}

// deny makes list the profiles that a namespace does not get.
func (b *Builder) deny(namespace string, list []model.Profile) {
	changed := map[model.Profile]struct{}{}
	next := map[wish]struct{}{}
	for _, p := range list {
		key := wish{namespace, p}
		next[key] = struct{}{}
		if _, already := b.wishes.denied[key]; !already {
			changed[p] = struct{}{}
		}
	}
	for key := range b.wishes.denied {
		if _, stays := next[key]; key.namespace == namespace && !stays {
			changed[key.profile] = struct{}{}
			delete(b.wishes.denied, key)
		}
	}
	maps.Copy(b.wishes.denied, next)
	mark(b.wishes.over, namespace, len(list) > 0)
	if len(changed) == 0 {
		return
	}
	for u, out := range b.units {
		if slices.ContainsFunc(out.wanted, func(w wanted) bool {
			_, is := changed[w.profile]
			return is && w.by.Meta.Namespace == namespace
		}) {
			b.inputs.markUnit(u)
		}
	}
}
