// Package text formats the output of commands for a terminal. It adds no information to the data that it receives, so users of `-o
// json` and of the API get the same facts as users of the text output.
package text
