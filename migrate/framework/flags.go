package framework

import (
	"maps"
	"slices"
	"strings"

	"headgate/internal/lazyregexp"
)

// Settings are the command-line flags or environment variables of the old gateway, by name. Take removes each setting that a converter
// reads, so that ListUnknown can report the rest.
type Settings map[string]Setting

// Setting is one value of Settings. From is its place in the input manifest, to which findings for the migration report are attached.
// It is the zero Field for a setting that is not given.
type Setting struct {
	Value string
	From  Field
}

// Flags reads the arguments of a container, written as -name=value, --name value or --switch. A switch gets the value "true". A repeated
// flag gets all its values, with commas between them.
func Flags(args Field) Settings {
	flags := Settings{}
	words := args.Items()
	for i, word := range words {
		if !strings.HasPrefix(word.peekText(), "-") {
			continue
		}
		name, value, hasValue := strings.Cut(strings.TrimLeft(word.peekText(), "-"), "=")
		// A manifest may have "--token abc" as a single argument. The name would then include the value, which may be a credential. Drop
		// everything after the space, because the report prints the name.
		name, _, _ = strings.Cut(name, " ")
		if !hasValue {
			value = "true"
			if i+1 < len(words) && !strings.HasPrefix(words[i+1].peekText(), "-") {
				value = words[i+1].peekText()
			}
		}
		if earlier, repeated := flags[name]; repeated {
			value = earlier.Value + "," + value
		}
		flags[name] = Setting{value, word}
	}
	return flags
}

func (s Settings) Take(name string) Setting {
	setting := s[name]
	delete(s, name)
	return setting
}

// Namespaces parses a setting that lists the namespaces to watch. If its value comes from a variable, such as $(POD_NAMESPACE), it
// adds a finding and assumes the installation's own namespace. That is safer than an empty list, which would mean all namespaces.
func (s Setting) Namespaces() []string {
	if s.From.object == nil {
		return nil
	}
	if strings.Contains(s.Value, "$") || s.From.Key("valueFrom").Exists() {
		installationNamespace := targetNamespace(s.From.object)
		s.From.Differs("the namespaces to watch come from a variable, so only %s is assumed; write them out in the input", installationNamespace)
		return []string{installationNamespace}
	}
	// The list may be quoted, and separated by commas or spaces.
	return strings.Fields(strings.NewReplacer(",", " ", `"`, " ").Replace(s.Value))
}

// ListUnknown adds a finding to the migration report that lists the remaining settings, except those whose names match harmless. at is the
// input field to which the finding is attached. The user must review these settings, because they might affect access control. Values are
// never shown, because they may be credentials.
func (c *Conversion) ListUnknown(at Field, settings Settings, harmless *lazyregexp.Regexp) {
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(settings)), harmless.MatchString)
	if len(names) > 0 {
		c.RequireReview(at, "these settings of %s are not converted, and may change which routes are served or who is admitted; "+
			"check what each one does: %s", c.product.Name, strings.Join(names, ", "))
	}
}
