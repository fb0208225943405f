package diff

import (
	"headgate/api/diffreport"
	"headgate/gateway/filter"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
)

// Glossary describes pushed objects in the words of `headgate diff`. It holds what those objects only name.
type Glossary struct {
	Default    model.Profile
	Profiles   []model.Profile
	Identities []Identity
	FastCGI    []*model.FastCGI
	// DefaultBody is the limit of request bodies where no annotation sets one.
	DefaultBody int64
}

// References are for one goroutine. clients returns the body of a list of client addresses, or nil.
func (g *Glossary) References(clients func(pointer string) []byte) luastate.References {
	p := profiles{
		all: map[string]model.Profile{"": g.Default}, identities: map[model.IdentityID]Identity{}, fastCGI: map[model.FastCGIID]*model.FastCGI{},
		cache: map[string]filter.Settings{},
	}
	for _, i := range g.Identities {
		p.identities[i.ID] = i
	}
	for _, profile := range g.Profiles {
		p.all[profile.Name()] = profile
	}
	for _, f := range g.FastCGI {
		p.fastCGI[f.ID] = f
	}
	return luastate.References{Profile: p.describe, Clients: clients, MaxBody: g.Default.BodyClass.Bytes(), DefaultBody: g.DefaultBody}
}

// ChangeOf names the object under a pointer, without details.
func ChangeOf(action diffreport.Action, pointer string) diffreport.Change {
	kind, name := words(pointer)
	return diffreport.Change{Action: action, Kind: kind, Name: name, Details: []string{}}
}

// Details says what differs between two bodies of an object, a line each, without secrets. nil stands for no object.
func Details(pointer string, before, after []byte, references luastate.References) []string {
	return describe(objectOf(before).describe(pointer, references), objectOf(after).describe(pointer, references))
}
