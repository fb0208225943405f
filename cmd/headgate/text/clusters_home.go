package text

import (
	"fmt"
	"io"
	"strings"

	"headgate/component/clusters/home"
)

// HomeChange prints the result of making another Kubernetes cluster the "home", the cluster from which the gateway reads its routes.
// It prints how the two clusters differ, then anything that the switch would lose, and finally whether the switch was made.
func HomeChange(w io.Writer, c home.Change) error {
	var b strings.Builder
	if c.Difference != nil {
		_ = Difference(&b, *c.Difference) // writing to a strings.Builder cannot fail
	}
	for _, loss := range c.Losses {
		fmt.Fprintf(&b, "LOSS %s: %s\n", loss.Kind, loss.Message)
	}
	switch {
	case c.From == c.To:
		fmt.Fprintf(&b, "%s is the home already\n", c.To)
	case c.Changed:
		fmt.Fprintf(&b, "%s is the home now; name it as the home in the configuration of every host, and run 'headgate reload'\n", c.To)
	case len(c.Losses) > 0:
		fmt.Fprintf(&b, "%s is still the home; fix the losses above, or accept them with --force\n", c.From)
	default:
		fmt.Fprintf(&b, "%s can become the home without a loss; nothing was changed\n", c.To)
	}
	if len(c.Pending) > 0 {
		fmt.Fprintf(&b, "not serving the routes of %s yet: %s; run 'headgate status' there\n", c.To, strings.Join(c.Pending, ", "))
	}
	if _, err := io.WriteString(w, b.String()); err != nil {
		return fmt.Errorf("write the change of the home: %w", err)
	}
	return nil
}
