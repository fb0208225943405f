package text

import (
	"cmp"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"time"

	"headgate/api/admin"
	"headgate/gateway/claim"
	"headgate/ops/certificates"
)

const expiryLayout = "2006-01-02 15:04"

// Certificates prints a table of TLS certificates, followed by their problems and notes.
func Certificates(w io.Writer, list []certificates.Certificate) error {
	const maxShownNames = 2
	table := tabwriter.NewWriter(w, 0, 0, columnGap, ' ', 0)
	formatTime := func(t time.Time) string {
		if t.IsZero() {
			return "-"
		}
		return t.UTC().Format(expiryLayout)
	}
	fmt.Fprintln(table, "NAMES\tFROM\tISSUER\tEXPIRES (UTC)\tNEXT ORDER")
	var notes []string
	for _, c := range list {
		shownNames := c.Names[:min(len(c.Names), maxShownNames)]
		names := cmp.Or(strings.Join(shownNames, ", "), "-")
		origin := "Secret " + c.ID
		nextOrder := "-"
		if c.NameCount > maxShownNames {
			names += fmt.Sprintf(" and %d more", c.NameCount-maxShownNames)
		}
		if c.ID == certificates.GeneratedID {
			origin = "generated"
		}
		if strings.HasPrefix(c.ID, claim.IssuedNamespace+"/") {
			origin = "stored, not renewed"
		}
		if a := c.ACME; a != nil {
			names = a.Name
			origin = "ACME, " + a.State
			nextOrder = formatTime(a.NextOrder)
			if a.Imported {
				origin = "imported, " + a.State
			}
			if note := cmp.Or(a.Error, a.Note); note != "" {
				notes = append(notes, a.Name+": "+note)
			}
		}
		for _, p := range c.Problems {
			notes = append(notes, p.Line())
		}
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\t%s\n",
			admin.OneLine(names), origin, admin.OneLine(cmp.Or(c.Issuer, "-")), formatTime(c.NotAfter), nextOrder)
	}
	for _, note := range notes {
		// Replace control characters with spaces, so that a note cannot break the layout or send escape sequences to the terminal.
		printable := strings.Map(func(r rune) rune {
			if r < ' ' {
				return ' '
			}
			return r
		}, note)
		fmt.Fprintf(table, "\n%s\n", printable)
	}
	if err := table.Flush(); err != nil {
		return fmt.Errorf("write the certificates: %w", err)
	}
	return nil
}

// TLSDependencies prints a table to follow that of Certificates, or nothing for an empty list.
func TLSDependencies(w io.Writer, list []admin.TLSDependency) error {
	if len(list) == 0 {
		return nil
	}
	table := tabwriter.NewWriter(w, 0, 0, columnGap, ' ', 0)
	fmt.Fprintln(table, "\nALSO NEEDED\tFROM\tSUBJECT\tEXPIRES (UTC)")
	for _, d := range list {
		fmt.Fprintf(table, "%s\t%s\t%s\t%s\n", d.Kind, admin.OneLine(d.Object), admin.OneLine(d.Subject), d.NotAfter.UTC().Format(expiryLayout))
	}
	if err := table.Flush(); err != nil {
		return fmt.Errorf("write the TLS dependencies: %w", err)
	}
	return nil
}
