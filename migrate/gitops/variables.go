package gitops

import (
	"bytes"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"headgate/migrate/report"
)

var (
	// variable finds ${NAME} and ${NAME:=default}, whose default may be another variable. $${NAME} stands for itself.
	variable     = regexp.MustCompile(`\$?\$\{(\w+)(?:(:?[=-])((?:[^{}]|\{[^{}]*\})*))?\}`)
	variableName = regexp.MustCompile(`\$\{([A-Za-z_]\w*)`)
	ofAddress    = regexp.MustCompile(`(?i)(^|_)(IPS?|IPV4|VIP|ADDR|ADDRESS)(_|$)`)
	ofNetwork    = regexp.MustCompile(`(?i)CIDR|SUBNET|(^|_)(NETWORK|RANGE)S?(_|$)`)
	ofEmail      = regexp.MustCompile(`(?i)MAIL(_ADDRESS)?$`)
	ofPort       = regexp.MustCompile(`(?i)(^|_)PORT$`)
)

// chooseStandIns gives each variable a value that no file has, and that is valid where its name suggests that it stands.
func (f *Files) chooseStandIns() {
	names := map[string]bool{}
	for _, content := range f.content {
		f.flux = f.flux || bytes.Contains(content, []byte(fluxGroup))
		for _, found := range variableName.FindAllSubmatch(content, -1) {
			names[string(found[1])] = true
		}
	}
	f.standIns = map[string]string{}
	n := 0
	for _, name := range sortedKeys(names) {
		if !f.flux && name != strings.ToUpper(name) { // such as a group of a regular expression
			continue
		}
		for taken := true; taken; n++ {
			text := standIn(name, n)
			f.standIns[name] = text
			taken = text[0] != 'x' && slices.ContainsFunc(f.order, func(file string) bool { return bytes.Contains(f.content[file], []byte(text)) })
		}
	}
}

// standIn has a fixed width, so that none is the beginning of another. The addresses are those for benchmarks (RFC 2544).
func standIn(name string, n int) string {
	switch {
	case ofEmail.MatchString(name):
		return fmt.Sprintf("xvar%04dx@example.com", n)
	case ofNetwork.MatchString(name):
		return fmt.Sprintf("198.19.%d.%d/32", 100+n/100, 100+n%100)
	case ofAddress.MatchString(name):
		return fmt.Sprintf("198.18.%d.%d", 100+n/100, 100+n%100)
	case ofPort.MatchString(name):
		return fmt.Sprint(57000 + n)
	}
	return fmt.Sprintf("xvar%04dx", n)
}

func (f *Files) substitute(content []byte, own map[string]string) []byte {
	return variable.ReplaceAllFunc(content, func(whole []byte) []byte {
		parts := variable.FindSubmatch(whole)
		if whole[1] == '$' {
			if f.flux {
				return whole[1:]
			}
			return whole
		}
		for _, values := range []map[string]string{f.Variables, own, f.known} {
			if value, known := values[string(parts[1])]; known {
				return []byte(strings.ReplaceAll(value, "\n", " "))
			}
		}
		switch text := f.standIns[string(parts[1])]; {
		case text == "":
			return whole
		case len(parts[2]) > 0:
			return f.substitute(parts[3], own)
		default:
			return []byte(text)
		}
	})
}

func (f *Files) noteStandIns(text string) {
	for name, standIn := range f.standIns {
		if strings.Contains(text, standIn) {
			f.used[name] = true
		}
	}
}

func (f *Files) restorer() *strings.Replacer {
	var pairs []string
	for _, name := range sortedKeys(f.standIns) {
		pairs = append(pairs, f.standIns[name], "${"+name+"}")
	}
	if len(f.used) > 0 {
		f.say(report.Alike, "variables", "the output keeps %s for Flux or envsubst, and was checked with made-up values; --var NAME=VALUE fills one in",
			strings.Join(sortedKeys(f.used), ", "))
	}
	return strings.NewReplacer(pairs...)
}
