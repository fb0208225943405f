package keepalived

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"headgate/internal/lazyregexp"
)

// Place is a line of a keepalived configuration file. The zero value means the whole file.
type Place struct {
	File string
	Line int // from 1
}

func (p Place) String() string { return p.File + ":" + strconv.Itoa(p.Line) }

// Kind says how much a finding matters.
type Kind int

// The kinds of findings, most severe first.
const (
	LeftOut Kind = iota // a feature is not converted
	Differs             // a feature behaves differently
	Note                // no action is needed
)

func (k Kind) String() string {
	switch k {
	case LeftOut:
		return "left out"
	case Differs:
		return "differs"
	default:
		return "note"
	}
}

// Finding describes a part of keepalived.conf that the import does not convert, or that behaves differently in headgate. It never
// contains a secret.
type Finding struct {
	Kind    Kind
	Places  []Place // sorted; empty if the finding concerns the whole file
	Message string  // the problem and the remedy
}

func (f Finding) String() string {
	text := f.Kind.String() + ": " + f.Message
	if len(f.Places) == 0 {
		return text
	}
	var b strings.Builder
	shown := f.Places[:min(len(f.Places), maxPlaces)]
	for i, p := range shown {
		switch {
		case i == 0:
			b.WriteString(p.String())
		case p.File == shown[i-1].File:
			fmt.Fprintf(&b, ",%d", p.Line)
		default:
			b.WriteString(", " + p.String())
		}
	}
	if omitted := len(f.Places) - len(shown); omitted > 0 {
		fmt.Fprintf(&b, " and %d more", omitted)
	}
	return b.String() + ": " + text
}

const (
	maxPlaces     = 8
	maxFindings   = 200 // keeps a broken file from flooding the terminal
	maxNameLength = 64  // the most bytes of a name that displayName shows
)

type findingCollector struct {
	list    []Finding
	index   map[string]int // maps a finding's kind and message to its position in list
	dropped int            // how many findings exceeded maxFindings
}

func (c *findingCollector) add(k Kind, at Place, format string, args ...any) {
	message := fmt.Sprintf(format, args...)
	key := k.String() + message
	if i, found := c.index[key]; found {
		if at.Line > 0 {
			c.list[i].Places = append(c.list[i].Places, at)
		}
		return
	}
	if len(c.list) == maxFindings {
		c.dropped++
		return
	}
	if c.index == nil {
		c.index = map[string]int{}
	}
	c.index[key] = len(c.list)
	finding := Finding{Kind: k, Message: message}
	if at.Line > 0 {
		finding.Places = []Place{at}
	}
	c.list = append(c.list, finding)
}

func (c *findingCollector) sorted() []Finding {
	list := slices.Clone(c.list)
	for i := range list {
		places := slices.Clone(list[i].Places)
		slices.SortFunc(places, comparePlaces)
		list[i].Places = slices.Compact(places)
	}
	slices.SortStableFunc(list, func(a, b Finding) int {
		switch {
		case len(a.Places) == 0 && len(b.Places) == 0:
			return 0
		case len(a.Places) == 0:
			return 1
		case len(b.Places) == 0:
			return -1
		}
		return comparePlaces(a.Places[0], b.Places[0])
	})
	if c.dropped > 0 {
		list = append(list, Finding{
			Kind: LeftOut, Message: fmt.Sprintf("%d more findings are not shown; fix the ones above, and run the command again", c.dropped),
		})
	}
	return list
}

func comparePlaces(a, b Place) int {
	return cmp.Or(cmp.Compare(a.File, b.File), cmp.Compare(a.Line, b.Line))
}

var simpleName = lazyregexp.New(`^[A-Za-z0-9_.:@/%+-]+$`)

// displayName makes a name from the file safe for a message or comment: one line of limited length.
func displayName(name string) string {
	if len(name) > maxNameLength {
		name = name[:maxNameLength] + "..."
	}
	if simpleName.MatchString(name) {
		return name
	}
	return strconv.QuoteToASCII(name)
}
