package cli

import (
	"cmp"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"tidemark/cmd/tidemark/internal/config"
)

var update = flag.Bool("update", false, "write docs/reference from the program")

const updateCommand = "go test ./cmd/tidemark/internal/cli -run TestReferenceIsCurrent -update"

func TestReferenceIsCurrent(t *testing.T) {
	// The defaults of some flags come from the environment.
	for _, flag := range connectionFlags() {
		t.Setenv(config.Variable(flag), "")
	}
	t.Setenv("TMPDIR", "$TMPDIR")
	for name, text := range map[string]string{"commands.md": commandsPage(), "settings.md": settingsPage()} {
		file := filepath.Join("../../../../docs/reference", name)
		if *update {
			if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		if have, err := os.ReadFile(file); err != nil || string(have) != text {
			t.Errorf("docs/reference/%s is not what the program says (%v): %s", name, err, updateCommand)
		}
	}
}

// markdown builds a page from blocks.
type markdown struct{ blocks []string }

func newPage(title string) *markdown {
	return &markdown{[]string{"# " + title, "<!-- Generated from the program: " + updateCommand + " -->"}}
}

func (m *markdown) add(blocks ...string) { m.blocks = append(m.blocks, blocks...) }
func (m *markdown) String() string       { return strings.Join(m.blocks, "\n\n") + "\n" }

func (m *markdown) code(language, text string) {
	m.add("```" + language + "\n" + text + "\n```")
}

// help adds a help text, in which indented lines keep their layout.
func (m *markdown) help(text string) {
	for paragraph := range strings.SplitSeq(strings.TrimSpace(text), "\n\n") {
		if strings.Contains("\n"+paragraph, "\n ") || strings.Contains("\n"+paragraph, "\n\t") {
			m.code("text", strings.Trim(paragraph, "\n"))
		} else {
			m.add(paragraphs(strings.TrimPrefix(paragraph, "#### ")))
		}
	}
}

func (m *markdown) table(rows ...[]string) {
	var lines []string
	for i, row := range rows {
		lines = append(lines, "| "+strings.Join(row, " | ")+" |")
		if i == 0 {
			lines = append(lines, strings.Repeat("| --- ", len(row))+"|")
		}
	}
	m.add(strings.Join(lines, "\n"))
}

// paragraphs keeps Markdown from reading plain text as markup.
func paragraphs(text string) string {
	return strings.NewReplacer("<", `\<`, "*", `\*`, "|", `\|`, "$", `\$`).Replace(text)
}

func linkTo(cmd *cobra.Command) string {
	return fmt.Sprintf("[%s](#%s)", strings.TrimPrefix(cmd.CommandPath(), "tidemark "), strings.ReplaceAll(cmd.CommandPath(), " ", "-"))
}

func commandsPage() string {
	root, m := newRoot(&cli{}), newPage("Commands")
	m.add("This page has what `tidemark help` says about each command. [Settings](settings.md) lists the keys of configuration files.")
	m.help(root.Long)
	index := [][]string{{"Task", "Commands"}}
	for _, g := range root.Groups() {
		var links []string
		for _, cmd := range root.Commands() {
			if cmd.GroupID == g.ID {
				links = append(links, linkTo(cmd))
			}
		}
		index = append(index, []string{strings.TrimSuffix(g.ID, " commands"), strings.Join(links, ", ")})
	}
	m.table(index...)
	m.add("## Flags of every command", "There are two exceptions: `serve` takes neither `--context` nor `--only-at`, and `gateway` takes no `--only-at`.")
	m.flags(root.PersistentFlags())
	for _, g := range root.Groups() {
		m.add("## " + g.ID)
		for _, top := range root.Commands() {
			if top.GroupID == g.ID {
				eachCommand(top, m.command)
			}
		}
	}
	return m.String()
}

func (m *markdown) command(cmd *cobra.Command) {
	if cmd.Hidden {
		return
	}
	level := "####"
	if !cmd.Parent().HasParent() {
		level = "###"
	}
	m.add(level+" "+cmd.CommandPath(), paragraphs(cmd.Short)+".")
	if !isGroup(cmd) {
		m.code("text", cmd.UseLine())
	}
	if cmd.Long != "" {
		m.help(cmd.Long)
	}
	if len(cmd.Aliases) > 0 {
		m.add("Alias: " + strings.Join(cmd.Aliases, ", ") + ".")
	}
	subs := [][]string{{"Command", "Purpose"}}
	for _, sub := range cmd.Commands() {
		if !sub.Hidden {
			subs = append(subs, []string{linkTo(sub), paragraphs(sub.Short)})
		}
	}
	if len(subs) > 1 {
		m.table(subs...)
	}
	m.flags(cmd.LocalFlags())
	m.code("sh", regexp.MustCompile(`(?m)^  `).ReplaceAllString(cmd.Example, ""))
}

func (m *markdown) flags(flags *pflag.FlagSet) {
	rows := [][]string{{"Flag", "Default", "Meaning"}}
	flags.VisitAll(func(f *pflag.Flag) {
		if f.Name != "help" && !f.Hidden {
			rows = append(rows, flagCells(f))
		}
	})
	if len(rows) > 1 {
		m.table(rows...)
	}
}

// flagCells returns a flag's form, default and meaning.
func flagCells(f *pflag.Flag) []string {
	kind, meaning := pflag.UnquoteUsage(f)
	form := "--" + f.Name
	if f.Shorthand != "" {
		form = "-" + f.Shorthand + ", " + form
	}
	if f.NoOptDefVal == "" {
		form += " " + cmp.Or(map[string]string{"stringArray": "string", "strings": "list"}[kind], kind)
	}
	value := strings.TrimSuffix(strings.TrimPrefix(f.DefValue, "["), "]")
	if value == "" || value == "false" || value == "0" && strings.Contains(meaning, "default") {
		value = ""
	} else {
		value = "`" + value + "`"
	}
	return []string{"`" + strings.ReplaceAll(form, "|", `\|`) + "`", value, paragraphs(meaning)}
}

func settingsPage() string {
	root, m := newRoot(&cli{}), newPage("Settings")
	m.add("This page lists every key of a configuration file. [Commands](commands.md#tidemark-config) shows how to check a file.")
	about, _, _ := root.Find([]string{"config"})
	m.help(about.Long)
	m.add("Where the default is empty, the setting is off, or its meaning says what applies.")
	for _, name := range []string{"serve", "gateway"} {
		cmd, _, _ := root.Find([]string{name})
		rows := [][]string{{"Key", "Flag", "Default", "Meaning"}}
		settable(cmd).VisitAll(func(f *pflag.Flag) {
			cells := flagCells(f)
			if name == "serve" && f.Name == "nats-url" { // the flag's default is for the client commands
				cells[1], cells[2] = "", "the NATS server to use in place of the embedded one, or @FILE that holds its URL"
			}
			if !f.Hidden {
				rows = append(rows, append([]string{"**" + f.Name + "**"}, cells...))
			}
		})
		m.add("## Settings of " + name)
		m.table(rows...)
	}
	return m.String()
}
