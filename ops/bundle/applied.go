package bundle

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"headgate/api/admin"
	"headgate/gateway/luastate"
	"headgate/gateway/nginxconf"
	"headgate/internal/lazyregexp"
	"headgate/sync/assemble"
)

// The daemon has already replaced secrets by digests. The state is redacted again, because those digests could confirm a guessed secret,
// and because an older daemon may hide less.
func collectState(ctx context.Context, bundler *collector) ([]byte, error) {
	text, err := admin.Send(ctx, bundler.Config.RuntimeDir, admin.Request{Path: "/v1/applied?state", Timeout: admin.AppliedStateTimeout})
	if err != nil {
		return nil, err
	}
	var objects map[string]struct {
		Hash string
		Body json.RawMessage
		Keep bool // nginx keeps its current value for this key
	}
	if err := json.Unmarshal(text, &objects); err != nil {
		return nil, fmt.Errorf("read the daemon's state: %w", err)
	}
	var list []*luastate.Object
	for _, key := range slices.Sorted(maps.Keys(objects)) {
		o := objects[key]
		list = append(list, &luastate.Object{Key: key, Hash: o.Hash, Body: o.Body, Keep: o.Keep})
	}
	return luastate.Concealed(luastate.NewState(list...), bundler.scrubber.placeholderFor), nil
}

func collectNginxConf(_ context.Context, bundler *collector) ([]byte, error) {
	text, err := bundler.readAsDaemonUser(func() ([]byte, error) { return readFile(assemble.PathsOf(bundler.Config).Conf) })
	return nginxconf.Redacted(text, bundler.scrubber.placeholderFor), err
}

// safeAppliedPath matches the JSON paths, such as /config/Listeners, that hold no secrets in the daemon's report of its applied
// configuration. /options is not among them, because it has headers and snippets. The bundle's file config.txt shows the safe options.
var safeAppliedPath = lazyregexp.New(
	`^/(version|luaBuild|identities|streams|leases|refusedPorts|takenUDP|layout/(?:Lua\w+|Modules|\w+Dir)|resolutions|ways|` +
		`stateDir|lastGood|manifests|ingressNginx|problems|` +
		`config/(Generation|Profiles|ProfileList|Refused|Listeners|Globals|FastCGI/(Index|Params/(Name|Variable)))` +
		`)(/|$)`)

func collectApplied(ctx context.Context, bundler *collector) ([]byte, error) {
	text, err := admin.FetchApplied(ctx, bundler.Config.RuntimeDir, "")
	if err != nil {
		return nil, err
	}
	var response any
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	if err := decoder.Decode(&response); err != nil {
		return nil, fmt.Errorf("read what the daemon has applied: %w", err)
	}
	return json.Marshal(bundler.scrubber.redactApplied("", response))
}

// redactApplied replaces every string outside the safe paths with a placeholder. path is the JSON path of value. Array indexes do not
// appear in it, so all elements of the array /problems have the path /problems.
func (s *scrubber) redactApplied(path string, value any) any {
	if safeAppliedPath.MatchString(path) {
		return value
	}
	switch value := value.(type) {
	case string:
		if value != "" {
			return s.placeholderFor(value)
		}
	case []any:
		for i := range value {
			value[i] = s.redactApplied(path, value[i])
		}
	case map[string]any:
		redacted := make(map[string]any, len(value))
		for name, inner := range value {
			inner = s.redactApplied(path+"/"+name, inner)
			// In two objects, the field names may contain hashes of secret content too. /pointers maps the key of each pushed object to the hash of
			// its body, and /bodies maps each such hash to the body's size.
			switch path {
			case "/pointers":
				name = luastate.ConcealedKey(name, s.placeholderFor)
			case "/bodies":
				name = s.placeholderFor(name)
			}
			redacted[name] = inner
		}
		return redacted
	}
	return value
}
