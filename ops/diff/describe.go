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

// object is one as luastate.Redacted writes it.
type object struct {
	Hash string          `json:"hash"`
	Body json.RawMessage `json:"body"`
}

// objectOf gives nil for no body.
func objectOf(body []byte) *object {
	if body == nil {
		return nil
	}
	return &object{Body: body}
}

func parseObject(text []byte, pointer string) *object {
	var all map[string]*object
	if err := json.Unmarshal(text, &all); err != nil {
		return nil
	}
	return all[pointer]
}

// The kinds, in the order in which they are shown.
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

// words names a pointer for people.
func words(pointer string) (kind, name string) {
	prefix, name, _ := strings.Cut(luastate.ConcealedPointer(pointer, redact.Blank), "/")
	kind = map[string]string{
		"host": hostKind, "sni": sniKind, "upstream": upstreamKind, "cert": certificateKind, "setting": settingKind,
	}[prefix]
	if id, is := strings.CutPrefix(pointer, luastate.ListenerPointer); is {
		return listenerKind, printable(id)
	}
	if address, is := strings.CutPrefix(pointer, luastate.PortPointer); is {
		return portKind, address
	}
	if host := model.ParseHostKey(name); kind == hostKind && host.Listener != "" || (kind == hostKind || kind == sniKind) && host.Class != "" {
		name = host.String()
	}
	if name == "" {
		name = "* (any that no other serves)"
	}
	return kind, printable(name)
}

// describe gives the parts of an object without its secrets, even if an older daemon has sent them; nil for none, and for one that cannot be read.
func (o *object) describe(pointer string, references luastate.References) []luastate.Part {
	if o == nil {
		return nil
	}
	return luastate.Describe(pointer, luastate.RedactedBody(pointer, o.Body), references)
}

// unknownFields stands where bodies differ in nothing that luastate.Describe knows.
const unknownFields = "~ fields that this version of headgate does not know"

// describe says what differs between two versions of an object, a line each; nil stands for none.
func describe(before, after []luastate.Part) []string {
	lines := []string{}
	was := map[string]luastate.Part{}
	for _, part := range before {
		was[part.Name] = part
	}
	for _, part := range after {
		old, there := was[part.Name]
		delete(was, part.Name)
		switch {
		case part.Name == "":
			lines = append(lines, differ(old.Settings, part.Settings)...)
		case !there:
			lines = append(lines, whole("+", part))
		default:
			if changes := edits(old.Settings, part.Settings); len(changes) > 0 {
				lines = append(lines, "~ "+part.Name+": "+strings.Join(changes, ", "))
			}
		}
	}
	for _, part := range before {
		if _, gone := was[part.Name]; gone && part.Name == "" {
			lines = append(lines, differ(part.Settings, nil)...)
		} else if gone {
			lines = append(lines, whole("-", part))
		}
	}
	if order(before, after) != order(after, before) {
		lines = append(lines, "~ the order in which regular expressions or conditions are tried")
	}
	if len(lines) == 0 && len(before) > 0 && len(after) > 0 {
		lines = append(lines, unknownFields)
	}
	for i := range lines {
		lines[i] = printable(redact.WithoutDigests(lines[i]))
	}
	return lines
}

// order lists the parts whose order matters and that another version has, too.
func order(parts, others []luastate.Part) string {
	there := map[string]bool{}
	for _, part := range others {
		there[part.Name] = true
	}
	var names []string
	for _, part := range parts {
		if part.Ordered && there[part.Name] {
			names = append(names, part.Name)
		}
	}
	return strings.Join(names, "\n")
}

// whole writes a part that is added or removed, with the settings that are not the default.
func whole(sign string, part luastate.Part) string {
	var said []string
	for _, s := range part.Settings {
		if !s.Default {
			said = append(said, s.Name+" "+s.Value)
		}
	}
	if len(said) == 0 {
		return sign + " " + part.Name
	}
	return sign + " " + part.Name + ": " + strings.Join(said, ", ")
}

// pair is a setting in two versions; empty in the one that lacks it.
type pair struct {
	name          string
	before, after filter.Setting
}

// hidden reports whether the versions differ only in what is not shown.
func (p pair) hidden() bool {
	return p.after.Secret || redact.WithoutDigests(p.before.Value) == redact.WithoutDigests(p.after.Value)
}

// pairs gives the settings that differ, in the order of the later version.
func pairs(before, after filter.Settings) []pair {
	was := map[string]filter.Setting{}
	for _, s := range before {
		was[s.Name] = s
	}
	var all []pair
	add := func(p pair) {
		if p.before.Value != p.after.Value {
			all = append(all, p)
		}
	}
	for _, s := range after {
		old, there := was[s.Name]
		delete(was, s.Name)
		if there || !s.Default {
			add(pair{s.Name, old, s})
		}
	}
	for _, s := range before {
		if _, gone := was[s.Name]; gone && !s.Default {
			add(pair{s.Name, s, filter.Setting{}})
		}
	}
	return all
}

// differ writes a line for each setting that differs.
func differ(before, after filter.Settings) []string {
	var lines []string
	for _, p := range pairs(before, after) {
		switch {
		case p.hidden():
			lines = append(lines, "~ "+p.name+": changed")
		case p.before.Value == "":
			lines = append(lines, "+ "+p.name+": "+p.after.Value)
		case p.after.Value == "":
			lines = append(lines, "- "+p.name+": "+p.before.Value)
		default:
			lines = append(lines, "~ "+p.name+": "+p.before.Value+" -> "+p.after.Value)
		}
	}
	return lines
}

// edits writes what changes within a part.
func edits(before, after filter.Settings) []string {
	var changes []string
	for _, p := range pairs(before, after) {
		if p.hidden() {
			changes = append(changes, p.name+" changed")
			continue
		}
		changes = append(changes, p.name+" "+cmp.Or(p.before.Value, "(none)")+" -> "+cmp.Or(p.after.Value, "(none)"))
	}
	return changes
}

// printable keeps what users wrote from playing with the terminal.
func printable(text string) string {
	return textfile.Printable(text, '\uFFFD')
}
