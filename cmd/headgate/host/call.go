package host

import (
	"io"
	"net/url"
	"strconv"

	"github.com/spf13/cobra"

	"headgate/api"
	"headgate/api/admin"
	"headgate/cmd/headgate/cli"
)

const exitCodesOfCalls = `

Exit codes:
  0  done
  1  the daemon refused; the reason is printed
  2  the daemon does not respond, or this user has no access to it
  3  invalid usage or configuration`

// A returned error carries the command's exit code.
func callAPI[T any](cmd *cobra.Command, request admin.Request) (response T, err error) {
	dir, err := runtimeDir(cmd)
	if err != nil {
		return response, err
	}
	if err := admin.Call(cmd.Context(), dir, request, &response); err != nil {
		return response, daemonCallError(err)
	}
	return response, nil
}

func printCall[T any](cmd *cobra.Command, format cli.OutputFormat, request admin.Request, writeText func(io.Writer, T) error) error {
	response, err := callAPI[T](cmd, request)
	if err != nil {
		return err
	}
	return cli.PrintResult(cmd.OutOrStdout(), format, response, writeText)
}

func printList[T any](cmd *cobra.Command, format cli.OutputFormat, path string, writeText func(io.Writer, []T) error) error {
	all, err := fetchList[T](cmd, path)
	if err != nil {
		return err
	}
	return cli.PrintAs(cmd.OutOrStdout(), format, all, func(w io.Writer) error { return writeText(w, all.Items) })
}

func fetchList[T any](cmd *cobra.Command, path string) (api.Page[T], error) {
	return fetchMatches[T](cmd, path, url.Values{})
}

// fetchMatches fetches all pages of a list that the daemon filters by the query. After an error it returns none of the items.
func fetchMatches[T any](cmd *cobra.Command, path string, query url.Values) (api.Page[T], error) {
	all := api.Page[T]{Items: []T{}}
	query.Set("limit", "1000")
	for {
		query.Set("offset", strconv.Itoa(all.Next))
		page, err := callAPI[api.Page[T]](cmd, admin.Request{Path: path + "?" + query.Encode()})
		if err != nil {
			return api.Page[T]{}, err
		}
		all.Items = append(all.Items, page.Items...)
		all.Total = page.Total
		all.Next = page.Next
		if all.Next <= 0 {
			return all, nil
		}
	}
}

func withCallFlags(cmd *cobra.Command, format *cli.OutputFormat) *cobra.Command {
	cli.AddConfigFlags(cmd, "runtime-dir")
	cli.AddOutputFlag(cmd, format)
	return cmd
}

// printHint uses standard error, so that a script that reads a table gets only its rows.
func printHint(cmd *cobra.Command, format cli.OutputFormat, hint string) {
	if format == cli.TextOutput {
		cmd.PrintErrln("\n" + hint)
	}
}
