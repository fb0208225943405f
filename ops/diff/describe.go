package diff

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"

	"headgate/gateway/filter"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/gateway/redact"
	"headgate/internal/textfile"
)

// This file turns two versions of an object that is pushed to nginx (a host, an upstream, a certificate and so on) into the "+", "-" and
// "~" lines of `headgate diff`. Secrets in the values have been replaced by digests, so that they can still be compared.
// redact.WithoutDigests hides the digests before a line is shown.

// object is a pushed object in the JSON form that luastate.Redacted produces.
type object struct {
	Hash string          `json:"hash"`
	Body json.RawMessage `json:"body"`
}

func objectOf(body []byte) *object {
	if body == nil {
		return nil
	}
	return &object{Body: body}
}

func parseObject(text []byte, key string) *object {
	var all map[string]*object
	if err := json.Unmarshal(text, &all); err != nil {
		return nil
	}
	return all[key]
}

const (
	listenerKind    = "listener"
	hostKind        = "host"
	sniKind         = "certificate of host"
	upstreamKind    = "upstream"
	certificateKind = "certificate"
	settingKind     = "setting"
)

func kindRank(kind string) int {
	return slices.Index([]string{portKind, listenerKind, hostKind, sniKind, upstreamKind, certificateKind, settingKind}, kind)
}

func displayName(key string) (kind, name string) {
	if id, ok := strings.CutPrefix(key, luastate.ListenerKeyPrefix); ok {
		return listenerKind, printable(id)
	}
	if address, ok := strings.CutPrefix(key, luastate.PortKeyPrefix); ok {
		return portKind, address
	}
	// Some keys contain a hash of possibly secret content.
	prefix, name, _ := strings.Cut(luastate.ConcealedKey(key, redact.Blank), "/")
	kindByPrefix := map[string]string{
		"host": hostKind, "sni": sniKind, "upstream": upstreamKind, "cert": certificateKind, "setting": settingKind,
	}
	kind = kindByPrefix[prefix]
	// The key of a host can include a listener or an Ingress class. Show such a key in its readable form.
	host := model.ParseHostKey(name)
	namesHost := kind == hostKind || kind == sniKind
	hasListener := kind == hostKind && host.Listener != ""
	hasClass := namesHost && host.Class != ""
	if hasListener || hasClass {
		name = host.String()
	}
	if name == "" {
		name = "* (all other hostnames)"
	}
	return kind, printable(name)
}

// Secrets are redacted again, because an older daemon may have sent them.
func (o *object) parts(key string, references luastate.References) []luastate.Part {
	if o == nil {
		return nil
	}
	return luastate.Describe(key, luastate.RedactedBody(key, o.Body), references)
}

// unknownFields is the line shown when two bodies differ only in fields that luastate.Describe does not know.
const unknownFields = "~ fields that this version of headgate does not know"

// before is nil for a new object, and after is nil for a removed object. The part without a name holds the settings of the object itself.
func diffParts(before, after []luastate.Part) []string {
	lines := []string{}
	unmatched := map[string]luastate.Part{}
	for _, part := range before {
		unmatched[part.Name] = part
	}
	for _, part := range after {
		old, existed := unmatched[part.Name]
		delete(unmatched, part.Name)
		switch {
		case part.Name == "":
			lines = append(lines, formatSettingLines(old.Settings, part.Settings)...)
		case !existed:
			lines = append(lines, formatPart("+", part))
		default:
			if changes := formatInlineChanges(old.Settings, part.Settings); len(changes) > 0 {
				lines = append(lines, "~ "+part.Name+": "+strings.Join(changes, ", "))
			}
		}
	}
	for _, part := range before {
		if _, gone := unmatched[part.Name]; !gone {
			continue
		}
		if part.Name == "" {
			lines = append(lines, formatSettingLines(part.Settings, nil)...)
		} else {
			lines = append(lines, formatPart("-", part))
		}
	}
	oldOrder, newOrder := commonPartOrder(before, after), commonPartOrder(after, before)
	if oldOrder != newOrder {
		lines = append(lines, "~ the order in which regular expressions or conditions are tried")
	}
	// The caller compares only objects that have changed. So if no line explains the change, it is in fields that were not described.
	if len(lines) == 0 && len(before) > 0 && len(after) > 0 {
		lines = append(lines, unknownFields)
	}
	for i := range lines {
		lines[i] = printable(redact.WithoutDigests(lines[i]))
	}
	return lines
}

// commonPartOrder describes the order of the parts whose order matters, such as regex paths, by joining their names. It includes only the
// parts that also occur in others.
func commonPartOrder(parts, others []luastate.Part) string {
	inOthers := map[string]bool{}
	for _, part := range others {
		inOthers[part.Name] = true
	}
	var names []string
	for _, part := range parts {
		if part.Ordered && inOthers[part.Name] {
			names = append(names, part.Name)
		}
	}
	return strings.Join(names, "\n")
}

func formatPart(sign string, part luastate.Part) string {
	var settings []string
	for _, s := range part.Settings {
		if !s.Default {
			settings = append(settings, s.Name+" "+s.Value)
		}
	}
	if len(settings) == 0 {
		return sign + " " + part.Name
	}
	return sign + " " + part.Name + ": " + strings.Join(settings, ", ")
}

// settingChange holds the old and the new version of a setting. A version in which the setting does not exist is the zero value.
type settingChange struct {
	name          string
	before, after filter.Setting
}

func (c settingChange) valuesAreHidden() bool {
	return c.after.Secret || redact.WithoutDigests(c.before.Value) == redact.WithoutDigests(c.after.Value)
}

func changedSettings(before, after filter.Settings) []settingChange {
	unmatched := map[string]filter.Setting{}
	for _, s := range before {
		unmatched[s.Name] = s
	}
	var all []settingChange
	addIfDifferent := func(change settingChange) {
		if change.before.Value != change.after.Value {
			all = append(all, change)
		}
	}
	for _, s := range after {
		old, existed := unmatched[s.Name]
		delete(unmatched, s.Name)
		if existed || !s.Default {
			addIfDifferent(settingChange{name: s.Name, before: old, after: s})
		}
	}
	for _, s := range before {
		if _, gone := unmatched[s.Name]; gone && !s.Default {
			addIfDifferent(settingChange{name: s.Name, before: s})
		}
	}
	return all
}

func formatSettingLines(before, after filter.Settings) []string {
	var lines []string
	for _, change := range changedSettings(before, after) {
		switch {
		case change.valuesAreHidden():
			lines = append(lines, "~ "+change.name+": changed")
		case change.before.Value == "":
			lines = append(lines, "+ "+change.name+": "+change.after.Value)
		case change.after.Value == "":
			lines = append(lines, "- "+change.name+": "+change.before.Value)
		default:
			lines = append(lines, "~ "+change.name+": "+change.before.Value+" -> "+change.after.Value)
		}
	}
	return lines
}

func formatInlineChanges(before, after filter.Settings) []string {
	var changes []string
	for _, change := range changedSettings(before, after) {
		if change.valuesAreHidden() {
			changes = append(changes, change.name+" changed")
			continue
		}
		changes = append(changes, change.name+" "+cmp.Or(change.before.Value, "(none)")+" -> "+cmp.Or(change.after.Value, "(none)"))
	}
	return changes
}

// printable replaces control characters, so that text from manifests cannot send escape sequences to the terminal.
func printable(text string) string {
	return textfile.Printable(text, '\uFFFD')
}
