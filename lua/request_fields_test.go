package lua

import (
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"headgate/test/kit/search"
)

const requestFieldsPage = "docs/design/filters.md"

type documentedField struct {
	owners    []string
	isPrivate bool
}

func documentedRequestFields(t *testing.T) map[string]documentedField {
	t.Helper()
	page, err := os.ReadFile("../" + requestFieldsPage)
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(page), "### The fields of the request\n")
	section, _, _ = strings.Cut(section, "\n#")
	names := func(cell string) []string { return strings.Split(strings.ReplaceAll(cell, "`", ""), ", ") }
	fields := map[string]documentedField{}
	for _, row := range search.Compile(t, "(?m)^\\| (`.+?) \\| (.+?) \\| (.+) \\|$").FindAll(section) {
		for _, name := range names(row[1]) {
			if _, isListed := fields[name]; isListed {
				t.Errorf("%s lists r.%s twice", requestFieldsPage, name)
			}
			fields[name] = documentedField{owners: slices.Sorted(slices.Values(names(row[2]))), isPrivate: row[3] == "private"}
		}
	}
	return fields
}

// fieldUses holds the folders that use each field of the request, and those among them that set it.
type fieldUses struct{ users, setters map[string][]string }

func (u fieldUses) add(field, folder string, sets bool) {
	insert := func(list []string) []string {
		return slices.Compact(slices.Sorted(slices.Values(append(list, folder))))
	}
	u.users[field] = insert(u.users[field])
	if sets {
		u.setters[field] = insert(u.setters[field])
	}
}

// ownerOf returns a file's top-level folder, or that of its filter.
func ownerOf(path string) string {
	parts := strings.Split(path, "/")
	if parts[0] == "filter" && len(parts) > 2 {
		return "filter/" + parts[1]
	}
	return parts[0]
}

// requestFieldUses relies on the convention that the request is called r. It leaves out the members of the metatable.
func requestFieldUses(t *testing.T) fieldUses {
	t.Helper()
	otherNames := map[string]*regexp.Regexp{
		"pdk/request.lua":                    regexp.MustCompile(`\bself\b`),
		"filter/snippet/dry_run.lua":         regexp.MustCompile(`\b(real|trial)\b`),
		"filter/snippet/loose_locations.lua": regexp.MustCompile(`\b(real|trial)\b`),
	}
	stringLiteral := regexp.MustCompile(`"(?:\\.|[^"\\\n])*"`)
	field := search.Compile(t, `\br\.(\w+)`)
	assignment := search.Compile(t, `((?:[\w.]+, )*[\w.]+) =[^=]`, `function (r\.\w+)\(`)
	constructor := search.Compile(t, `function new_request\(.*\s+return \{([^}]+)\}`, `filters\.refuses\(\{([^}]+)\}`)
	key := search.Compile(t, `(\w+) = `)
	member := search.Compile(t, `function request[.:](\w+)`, `\b(\w+) = deps\.\w+(?:,| \}|\n)`)
	target := regexp.MustCompile(`\br\.(\w+)$`)

	uses := fieldUses{users: map[string][]string{}, setters: map[string][]string{}}
	var members [][]string
	for f := range embeddedFiles {
		path := strings.TrimPrefix(f.name, "headgate/")
		folder := ownerOf(path)
		if folder == "ffi" { // There, r is nginx's C structure.
			continue
		}
		source := stringLiteral.ReplaceAllString(search.StripLuaComments(string(f.content)), `""`)
		if name := otherNames[path]; name != nil {
			source = name.ReplaceAllString(source, "r")
		}
		if path == "pdk/request.lua" {
			members = member.FindAll(source)
		}
		for _, found := range field.FindAll(source) {
			uses.add(found[1], folder, false)
		}
		for _, found := range assignment.FindAll(source) {
			for variable := range strings.SplitSeq(found[1], ", ") {
				if name := target.FindStringSubmatch(variable); name != nil {
					uses.add(name[1], folder, true)
				}
			}
		}
		for _, found := range constructor.FindAll(source) {
			for _, name := range key.FindAll(found[1]) {
				uses.add(name[1], folder, true)
			}
		}
	}
	for _, found := range members {
		delete(uses.users, found[1])
	}
	return uses
}

// Folders that may not require each other can still depend on each other through the request, so each such dependency must be written down.
func TestTheFieldsOfTheRequestAreDocumented(t *testing.T) {
	documented, uses := documentedRequestFields(t), requestFieldUses(t)
	for _, name := range slices.Sorted(maps.Keys(uses.users)) {
		field, isListed := documented[name]
		switch {
		case !isListed:
			t.Errorf("%v use r.%s; add it to the table in %s", uses.users[name], name, requestFieldsPage)
		case !slices.Equal(uses.setters[name], field.owners):
			t.Errorf("%v set r.%s, but its owners in %s are %v", uses.setters[name], name, requestFieldsPage, field.owners)
		case field.isPrivate && len(uses.users[name]) > 1:
			t.Errorf("%v use r.%s, which is private; give it a row of its own in %s", uses.users[name], name, requestFieldsPage)
		}
	}
	for name := range documented {
		if uses.users[name] == nil {
			t.Errorf("nothing uses r.%s; remove it from %s", name, requestFieldsPage)
		}
	}
}
