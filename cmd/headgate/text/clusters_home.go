package text

import (
	"fmt"
	"io"
	"strings"

	"headgate/component/clusters/home"
)

// HomeChange prints the result of making another cluster the home.
func HomeChange(w io.Writer, change home.Change) error {
	var b strings.Builder
	if change.Difference != nil {
		_ = Difference(&b, *change.Difference) // writing to a strings.Builder cannot fail
	}
	for _, loss := range change.Losses {
		fmt.Fprintf(&b, "LOSS %s: %s\n", loss.Kind, loss.Message)
	}
	switch {
	case change.From == change.To:
		fmt.Fprintf(&b, "%s is the primary cluster already\n", change.To)
	case change.Changed:
		fmt.Fprintf(&b, "%s is the primary cluster now; give it home: true in the configuration of every host, and run 'headgate reload'\n",
			change.To)
	case len(change.Losses) > 0:
		fmt.Fprintf(&b, "%s is still the primary cluster; fix the losses above, or accept them with --force\n", change.From)
	default:
		fmt.Fprintf(&b, "%s can become the primary cluster without a loss; nothing was changed\n", change.To)
	}
	if len(change.Pending) > 0 {
		fmt.Fprintf(&b,
			"these hosts do not serve the routes of %s yet: %s; run 'headgate status' there\n", change.To, strings.Join(change.Pending, ", "))
	}
	if _, err := io.WriteString(w, b.String()); err != nil {
		return fmt.Errorf("write the change of the primary cluster: %w", err)
	}
	return nil
}
