package bundle

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"regexp"

	"headgate/api/admin"
	"headgate/gateway/luastate"
	"headgate/gateway/nginxconf"
	"headgate/sync/assemble"
)

// collectState returns the routing state that the daemon has pushed to nginx, for the support bundle. The daemon already redacts it,
// but it is redacted again: the daemon's hashes could confirm a guessed secret, and an older daemon may hide less.
func state(ctx context.Context, g *gathering) ([]byte, error) {
	text, err := admin.Send(ctx, g.Config.RuntimeDir, admin.Request{Path: "/v1/applied?state"})
	if err != nil {
		return nil, err
	}
	var objects map[string]struct {
		Hash string
		Body json.RawMessage
		Keep bool
	}
	if err := json.Unmarshal(text, &objects); err != nil {
		return nil, fmt.Errorf("read the daemon's state: %w", err)
	}
	var list []*luastate.Object
	for _, pointer := range sortedKeys(objects) {
		o := objects[pointer]
		list = append(list, &luastate.Object{Pointer: pointer, Hash: o.Hash, Body: o.Body, Keep: o.Keep})
	}
	return luastate.Concealed(luastate.NewState(list...), g.scrubber.hash), nil
}

func nginxConf(_ context.Context, g *gathering) ([]byte, error) {
	text, err := g.ours(func() ([]byte, error) { return file(assemble.PathsOf(g.Config).Conf) })
	return nginxconf.Redacted(text, g.scrubber.hash), err
}

// safeAppliedPath matches the JSON paths in the daemon's report of its applied configuration that hold no secrets. /options is not
// among them, because it has headers and snippets; config.txt shows its safe parts.
var harmlessApplied = regexp.MustCompile(`^/(version|luaBuild|identities|streams|leases|refusedPorts|takenUDP|layout/(?:Lua\w+|Modules|\w+Dir)|resolutions|ways|` +
	`stateDir|lastGood|manifests|ingressNginx|problems|config/(Generation|Profiles|ProfileList|Refused|Listeners|Globals|FastCGI/(Index|Params/(Name|Variable))))(/|$)`)

// collectApplied returns the daemon's report of its applied configuration, redacted.
func applied(ctx context.Context, g *gathering) ([]byte, error) {
	text, err := admin.AskApplied(ctx, g.Config.RuntimeDir, "")
	if err != nil {
		return nil, err
	}
	var answer any
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	if err := decoder.Decode(&answer); err != nil {
		return nil, fmt.Errorf("read what the daemon has applied: %w", err)
	}
	return json.Marshal(g.scrubber.applied("", answer))
}

// redactApplied replaces every string outside the safe paths with a hash. path is the JSON path of value. The keys below /pointers and
// /bodies are redacted too, because they can contain hashes of secret content.
func (s *scrubber) applied(place string, value any) any {
	if harmlessApplied.MatchString(place) {
		return value
	}
	switch value := value.(type) {
	case string:
		if value != "" {
			return s.hash(value)
		}
	case []any:
		for i := range value {
			value[i] = s.applied(place, value[i])
		}
	case map[string]any:
		shown := make(map[string]any, len(value))
		for name, inner := range value {
			inner = s.applied(place+"/"+name, inner)
			switch place {
			case "/pointers":
				name = luastate.ConcealedPointer(name, s.hash)
			case "/bodies":
				name = s.hash(name)
			}
			shown[name] = inner
		}
		return shown
	}
	return value
}
