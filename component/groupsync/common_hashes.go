package groupsync

import (
	"bytes"
	"path"
	"strings"

	"headgate/gateway/filter"
	"headgate/gateway/filter/authenticate/provider"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
)

// hashDigits is the length of filter.Hash. No name that contains a hash is shorter.
const hashDigits = 32

// commonHashes hashes pushed objects so that two hosts with the same source get the same result.
//
// An object's own hash does not do that. Each host fetches the keys of an identity provider at its own time, so the provider has another
// name on each host. That name is in the body of every route that uses the provider. A large check or a page of rules is in turn named
// after the hash of its body, which passes the difference on to the routes and hosts that refer to it.
type commonHashes struct {
	// shared holds the objects that other objects can refer to, by the name that those use. It is nil without providers.
	shared map[string]*luastate.Object
	// done holds the results so far, by the object's own hash.
	done map[string]string
}

func newCommonHashes(objects []*luastate.Object, providers []*model.Shared) commonHashes {
	if len(providers) == 0 {
		return commonHashes{}
	}
	c := commonHashes{shared: map[string]*luastate.Object{}, done: map[string]string{}}
	for _, o := range objects {
		if strings.HasPrefix(o.Pointer, "setting/") {
			c.shared[path.Base(o.Pointer)] = o
		}
	}
	for _, p := range providers {
		if o := c.shared[p.Name]; o != nil {
			asked := p.Value.(provider.Provider).Fetch
			c.done[o.Hash] = filter.Hash(append([]byte(asked.ID), asked.CA...))
		}
	}
	return c
}

// of returns the hash of o's body after each reference to another object has been replaced by that object's common hash.
func (c commonHashes) of(o *luastate.Object) string {
	if c.shared == nil || o.Keep {
		return o.Hash
	}
	if hash, found := c.done[o.Hash]; found {
		return hash
	}
	c.done[o.Hash] = o.Hash // ends the recursion if a body contains its own name
	var body []byte
	replaced := false
	for text := range bytes.SplitSeq(o.Body, []byte(`"`)) {
		if len(text) >= hashDigits {
			if target := c.shared[string(text)]; target != nil && c.of(target) != target.Hash {
				text = []byte(c.of(target))
				replaced = true
			}
		}
		body = append(append(body, text...), '"')
	}
	if replaced {
		c.done[o.Hash] = filter.Hash(body)
	}
	return c.done[o.Hash]
}
