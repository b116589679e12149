// Package configfile parses YAML and TOML files: flat ones with settings ([Read]), and those with sections
// ([ReadNested]). Its errors say where the mistake is.
package configfile

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/pelletier/go-toml/v2"
	"github.com/pelletier/go-toml/v2/unstable"
	"go.yaml.in/yaml/v3"

	"tidemark/internal/base/lists"
	"tidemark/internal/base/textfile"
)

const (
	fileBytesMax    = 64 << 10
	knownExtensions = "the name must end in .yaml, .yml or .toml"
	noSections      = "the file has no sections or nested values: write each key like its flag, such as journal-max-bytes"
)

// File is a parsed configuration file. The zero value sets nothing.
type File struct {
	name    string
	entries []Entry
}

// Entry is one key of a file. Its values stay as written, so that a name like 007 or no remains text.
type Entry struct {
	Key    string
	Line   int
	Values []string
	Tag    string // a YAML tag of another program, such as !env, which has no effect here
}

// Read parses a file in the format that its extension names.
func Read(name string) (File, error) {
	text, err := textfile.File(name, fileBytesMax)
	if err != nil {
		return File{name: name}, err
	}
	return parse(name, filepath.Ext(name), text)
}

// ParseSecrets parses the text of a flat YAML or TOML file whose values are secrets. The extension of name selects the
// format. If the extension is unknown, the way that the first key is written selects it. A syntax error names only the
// line's number, and does not quote the line, because a malformed line may contain a secret.
func ParseSecrets(name, text string) (File, error) {
	extension := strings.ToLower(filepath.Ext(name))
	if !slices.Contains([]string{".yaml", ".yml", ".toml"}, extension) {
		// The file is TOML if an equals sign follows the first word after any comments.
		extension = ".yaml"
		if regexp.MustCompile(`\A(\s|#.*\n)*[\w"-]+[ \t]*=`).MatchString(text) {
			extension = ".toml"
		}
	}

	f, err := parse(name, extension, text)
	if err != nil {
		// Take only the line's number from the error, as ":N".
		line := regexp.MustCompile(`^:\d+|line \d+`).FindString(strings.TrimPrefix(err.Error(), name))
		line = strings.Replace(line, "line ", ":", 1)
		example := `key: "value"`
		if extension == ".toml" {
			example = `key = "value"`
		}
		return f, fmt.Errorf("%s%s: write each key once, like %s, with the quotes, plain spaces and no sections", name, line, example)
	}
	for _, e := range f.entries {
		if e.Tag != "" { // YAML has taken the start of a secret that begins with "!" for a tag, and dropped it from the value
			return f, f.errorAt(e, "put the value in quotes, because YAML reserves its first character")
		}
	}
	return f, nil
}

// parse parses the text of a configuration file without sections, in the format that extension names. name is only for
// messages.
func parse(name, extension, text string) (f File, err error) {
	f = File{name: name}
	if err := checkSpaces(name, text); err != nil {
		return f, err
	}
	switch strings.ToLower(extension) {
	case ".yaml", ".yml":
		err = f.parseYAML(text)
	case ".toml":
		err = f.parseTOML([]byte(text))
	default:
		err = fmt.Errorf("%s: %s", name, knownExtensions)
	}
	return f, err
}

// checkSpaces returns an error if a line of a configuration file has a no-break space before any quote or comment. Text
// that is copied from a web page often has such spaces, and the parsers' own errors do not mention them.
func checkSpaces(name, text string) error {
	beforeQuoteOrComment := regexp.MustCompile("(?m)^[^#\"'\n]*\u00a0")
	if at := beforeQuoteOrComment.FindStringIndex(text); at != nil {
		return fmt.Errorf("%s:%d: replace the no-break space (U+00A0) with a plain space", name, lineAt(text, at[0]))
	}
	return nil
}

// lineAt returns the number of the line in which an offset of a text lies.
func lineAt(text string, offset int) int { return 1 + strings.Count(text[:offset], "\n") }

// Has reports whether the file sets a key.
func (f *File) Has(key string) bool {
	_, ok := f.Find(key)
	return ok
}

// Count returns how many values the file has for a key.
func (f *File) Count(key string) int {
	e, _ := f.Find(key)
	return len(e.Values)
}

// Name returns the path of the file.
func (f *File) Name() string { return f.name }

// Entries returns the keys in the order of the file.
func (f *File) Entries() []Entry { return f.entries }

// Find returns the entry of a key, if the file sets it.
func (f *File) Find(key string) (Entry, bool) {
	return lists.Find(f.entries, func(e Entry) bool { return e.Key == key })
}

// Location returns the FILE:LINE of an entry.
func (f *File) Location(e Entry) string { return fmt.Sprintf("%s:%d", f.name, e.Line) }

func (f *File) errorAt(e Entry, why string) error {
	return fmt.Errorf("%s: %.80s: %s", f.Location(e), e.Key, why)
}

func normalKey(key string) string { return strings.ToLower(strings.ReplaceAll(key, "_", "-")) }

// add adds an entry to the file, with its key in lower case and with hyphens for underscores. It fails if the file has
// that key already.
func (f *File) add(e Entry) error {
	e.Key = normalKey(e.Key)
	if first, ok := f.Find(e.Key); ok {
		return f.errorAt(e, fmt.Sprintf("line %d sets this key already", first.Line))
	}
	f.entries = append(f.entries, e)
	return nil
}

// parseYAML adds the keys of all documents in a text.
func (f *File) parseYAML(text string) error {
	decoder := yaml.NewDecoder(strings.NewReader(text))
	for {
		var document yaml.Node
		if err := decoder.Decode(&document); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return f.yamlError(text, err)
		}
		top := document.Content[0]
		if top.Kind != yaml.MappingNode && top.Tag != "!!null" {
			return fmt.Errorf(`%s:%d: write YAML lines like "site: east"`, f.name, top.Line)
		}
		for pair := range slices.Chunk(top.Content, 2) {
			if err := f.addYAML(pair[0], pair[1]); err != nil {
				return err
			}
		}
	}
}

// yamlError turns err, an error of the YAML parser for text, into a message for the user. If a value in text begins
// with a character that YAML reserves, as an IPv6 address in brackets and @FILE do, the message asks for quotes around
// that value. Otherwise it is err with the file's name.
func (f *File) yamlError(text string, err error) error {
	if at := regexp.MustCompile(`(?m)^[ \t]*([\w-]+:|-)[ \t]+\[?(\[[0-9a-fA-F:.]+\]:|[@%])`).FindStringIndex(text); at != nil {
		return fmt.Errorf("%s:%d: put the value in quotes, because YAML reserves its first character", f.name, lineAt(text, at[0]))
	}
	return fmt.Errorf("%s: %w", f.name, err)
}

// addYAML adds a key whose value is a scalar, or a list of scalars.
func (f *File) addYAML(key, value *yaml.Node) error {
	e := Entry{Key: key.Value, Line: key.Line}
	items := []*yaml.Node{value}
	if value.Kind == yaml.SequenceNode {
		items = value.Content
	}
	for _, item := range items {
		if item.Alias != nil {
			item = item.Alias
		}
		switch {
		case item.Kind != yaml.ScalarNode:
			return f.errorAt(e, noSections)
		case item.Tag == "!!null":
			return f.errorAt(e, `the value is missing: write "" for an empty one, or remove the line`)
		}
		if !strings.HasPrefix(item.Tag, "!!") { // YAML's own tags begin so
			e.Tag = item.Tag
		}
		e.Values = append(e.Values, item.Value)
	}
	return f.add(e)
}

// parseTOML adds the keys of a TOML text to the file, and rejects sections and dotted keys. It uses the TOML library's
// low-level parser, because the library's decoder does not report the line of each key.
func (f *File) parseTOML(text []byte) error {
	var p unstable.Parser
	for p.Reset(text); p.NextExpression(); {
		expression := p.Expression()
		key := expression.Key()
		key.Next()
		e := Entry{Key: string(key.Node().Data), Line: p.Shape(key.Node().Raw).Start.Line}
		if expression.Kind != unstable.KeyValue || !key.IsLast() {
			return f.errorAt(e, noSections)
		}
		if err := f.addTOML(e, expression.Value()); err != nil {
			return err
		}
	}
	return f.decodeTOML(text, new(any)) // also finds what the parser lets pass, like malformed numbers
}

// decodeTOML decodes a TOML text. Its error names the file and, where it is known, the line.
func (f *File) decodeTOML(text []byte, into *any) error {
	err := toml.Unmarshal(text, into)
	if wrong, ok := errors.AsType[*toml.DecodeError](err); ok {
		line, _ := wrong.Position()
		return fmt.Errorf(`%s:%d: %w: write lines like timeout = "30s", with the quotes`, f.name, line, err)
	} else if err != nil {
		return fmt.Errorf("%s: %w", f.name, err)
	}
	return nil
}

// addTOML adds a key whose value is a scalar, or an array of scalars.
func (f *File) addTOML(e Entry, value *unstable.Node) error {
	items := []*unstable.Node{value}
	if value.Kind == unstable.Array {
		items = nil
		for children := value.Children(); children.Next(); {
			items = append(items, children.Node())
		}
	}
	for _, item := range items {
		switch item.Kind {
		case unstable.Array, unstable.InlineTable:
			return f.errorAt(e, noSections)
		case unstable.Integer:
			e.Values = append(e.Values, strings.ReplaceAll(string(item.Data), "_", ""))
		default:
			e.Values = append(e.Values, string(item.Data))
		}
	}
	return f.add(e)
}
