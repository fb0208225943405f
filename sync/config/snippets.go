package config

// SnippetMode says what happens to the snippet annotations of Ingresses.
type SnippetMode string

// The modes. With IgnoreSnippets, a snippet that restricts access closes its paths.
const (
	TranslateSnippets SnippetMode = "translate"
	IgnoreSnippets    SnippetMode = "ignore"
)

// GlobalSnippets are the administrator's snippets. They are translated whatever the SnippetMode.
type GlobalSnippets struct {
	HTTP     string `mapstructure:"http"`
	Server   string `mapstructure:"server"`
	Location string `mapstructure:"location"`
}
