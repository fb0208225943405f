package annotations

import (
	"fmt"
	"strings"

	"headgate/gateway/model"
)

// Word makes a parse function for one of some words.
func Word[S any](words []string, set func(*S, string)) func(string, *S) error {
	return func(value string, into *S) error {
		for _, w := range words {
			if value == w {
				set(into, w)
				return nil
			}
		}
		return fmt.Errorf("%s is not known; write %s", model.QuoteWord(value), WordValues(words))
	}
}

// WordOfAnyCase is Word for words that ingress-nginx takes in capitals and small letters; set gets the
// word as it stands in the list.
func WordOfAnyCase[S any](words []string, set func(*S, string)) func(string, *S) error {
	return func(value string, into *S) error {
		for _, w := range words {
			if strings.EqualFold(value, w) {
				set(into, w)
				return nil
			}
		}
		return fmt.Errorf("%s is not known; write %s", model.QuoteWord(value), WordValues(words))
	}
}

// OnOff makes a parse function for nginx's flags.
func OnOff[S any](set func(*S, bool)) func(string, *S) error {
	return Word([]string{"on", "off"}, func(v *S, word string) { set(v, word == "on") })
}

// OnOffValues documents the values of OnOff.
const OnOffValues = `"on" or "off"`

// WordValues documents the values of Word: `"a", "b" or "c"`.
func WordValues(words []string) string {
	quoted := make([]string, len(words))
	for i, w := range words {
		quoted[i] = `"` + w + `"`
	}
	if len(quoted) < 2 {
		return strings.Join(quoted, "")
	}
	return strings.Join(quoted[:len(quoted)-1], ", ") + " or " + quoted[len(quoted)-1]
}
