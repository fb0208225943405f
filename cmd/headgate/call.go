package main

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"headgate/api"
	"headgate/api/admin"
)

// exitCodesOfCalls ends the help text of the commands that only call the daemon's API.
const exitCodesOfCalls = `

Exit codes:
  0  done
  1  the daemon refused; the reason is printed
  2  the daemon does not respond, or this user has no access to it
  3  invalid usage or configuration`

// callAPI sends a request to the daemon on this host, and decodes the response. A returned error carries the command's exit code.
func callAPI[T any](cmd *cobra.Command, r admin.Request) (answer T, err error) {
	dir, err := runtimeDir(cmd)
	if err != nil {
		return answer, err
	}
	if err := admin.Call(cmd.Context(), dir, r, &answer); err != nil {
		return answer, asked(err)
	}
	return answer, nil
}

// printCall sends a request and prints the response in the chosen format. writeText renders the text format.
func printCall[T any](cmd *cobra.Command, as output, r admin.Request, text func(io.Writer, T) error) error {
	answer, err := callAPI[T](cmd, r)
	if err != nil {
		return err
	}
	return printAnswer(cmd.OutOrStdout(), as, answer, text)
}

// printList fetches all pages of a list from the daemon, and prints them as a single list.
func printList[T any](cmd *cobra.Command, as output, path string, text func(io.Writer, []T) error) error {
	all := api.Page[T]{Items: []T{}}
	for more := true; more; more = all.Next > 0 { // Next is the offset of the next page, or 0 after the last page
		page, err := callAPI[api.Page[T]](cmd, admin.Request{Path: fmt.Sprintf("%s?limit=1000&offset=%d", path, all.Next)})
		if err != nil {
			return err
		}
		page.Items = append(all.Items, page.Items...)
		all = page
	}
	return printAs(cmd.OutOrStdout(), as, all, func(w io.Writer) error { return text(w, all.Items) })
}

// withCallFlags adds the flags of every command that calls the API.
func withCallFlags(cmd *cobra.Command, o *output) *cobra.Command {
	configFlags(cmd, "runtime-dir")
	outputFlag(cmd, o)
	return cmd
}
