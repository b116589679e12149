package configfile

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"tidemark/internal/base/spelling"
	"tidemark/internal/base/textfile"
)

// Value is a part of a file with sections. Its methods note what is wrong with it, and then return zero values.
type Value struct {
	path     string
	content  any
	mistakes *[]string
}

// Fields has the reader of each key that a section may have.
type Fields map[string]func(Value)

// ReadNested reads a TOML or YAML file with sections. top has a function for each key that the top level may have, and
// ReadNested calls it with the key's value. Those functions record mistakes with [Value.Refuse] and go on, so the
// returned error lists all mistakes at once.
func ReadNested(name string, top Fields) error {
	text, err := textfile.File(name, fileBytesMax)
	if err != nil {
		return err
	}
	if err := checkSpaces(name, text); err != nil {
		return err
	}
	f := File{name: name}
	v := Value{mistakes: new([]string)}
	switch strings.ToLower(filepath.Ext(name)) {
	case ".yaml", ".yml":
		if v.content, err = decodeYAML(text); err != nil {
			return f.yamlError(text, err)
		}
	case ".toml":
		if err := f.decodeTOML([]byte(text), &v.content); err != nil {
			return err
		}
	default:
		return fmt.Errorf("%s: %s", name, knownExtensions)
	}
	v.Section(top)
	if len(*v.mistakes) > 0 {
		return fmt.Errorf("%s: %s", name, strings.Join(*v.mistakes, "; "))
	}
	return nil
}

// decodeYAML decodes a YAML text into maps, lists and strings. It skips empty documents, and fails if more than one
// document has content. Numbers and booleans stay strings, so that a name like 007 is preserved.
func decodeYAML(text string) (content any, err error) {
	decoder := yaml.NewDecoder(strings.NewReader(text))
	for {
		var document yaml.Node
		switch err := decoder.Decode(&document); {
		case errors.Is(err, io.EOF):
			return content, nil
		case err != nil:
			return nil, err
		case document.Content[0].Tag == "!!null":
			continue
		case content != nil:
			return nil, fmt.Errorf("line %d begins a second document", document.Line)
		}
		keepText(&document)
		if err := document.Decode(&content); err != nil {
			return nil, err
		}
	}
}

// keepText marks every scalar at or below a YAML node as a string, except for nulls and merge keys. Otherwise the
// decoder would turn a name like 007 into a number.
func keepText(n *yaml.Node) {
	if n.Kind == yaml.ScalarNode && n.Tag != "!!null" && n.Tag != "!!merge" {
		n.Tag = "!!str"
	}
	for _, child := range n.Content {
		keepText(child)
	}
}

// Refuse notes a mistake in the value.
func (v Value) Refuse(format string, args ...any) {
	where := strings.TrimPrefix(v.path+": ", ": ") // empty at the top of the file
	*v.mistakes = append(*v.mistakes, where+fmt.Sprintf(format, args...))
}

// Section reads v as a section of a configuration file. For each key in the section, it calls that key's function in
// fields with the key's value. It records a mistake for an unknown key, and for a key that occurs twice. Keys match
// regardless of case, and an underscore equals a hyphen.
func (v Value) Section(fields Fields) {
	known := slices.Sorted(maps.Keys(fields))
	seen := map[string]bool{}
	v.Each(func(key string, value Value) {
		key = normalKey(key)
		switch nearest := spelling.Nearest(key, known); {
		case seen[key]:
			value.Refuse("the key is set twice")
		case fields[key] != nil:
			fields[key](value)
		case nearest != "":
			value.Refuse("unknown key (did you mean %s?)", nearest)
		default:
			value.Refuse("unknown key (known here: %s)", strings.Join(known, ", "))
		}
		seen[key] = true
	})
}

// Each reads v as a section whose keys the user chooses. It calls read with each key and its value, in the alphabetical
// order of the keys. It records a mistake if v is neither a section nor empty.
func (v Value) Each(read func(name string, value Value)) {
	section, ok := v.content.(map[string]any)
	if !ok && v.content != nil {
		v.Refuse("expected keys with values")
	}
	for _, key := range slices.Sorted(maps.Keys(section)) {
		path := strings.TrimPrefix(fmt.Sprintf("%s.%.80s", v.path, key), ".")
		read(key, Value{path: path, content: section[key], mistakes: v.mistakes})
	}
}

// List returns the items of a list. Any other value is a list of one.
func (v Value) List() (items []Value) {
	list, ok := v.content.([]any)
	if !ok {
		return []Value{v}
	}
	for i, item := range list {
		items = append(items, Value{path: fmt.Sprintf("%s[%d]", v.path, i+1), content: item, mistakes: v.mistakes})
	}
	return items
}

// Text returns v as a string. If v is empty, a list or a section, Text records a mistake and returns "".
func (v Value) Text() string {
	switch v.content.(type) {
	case []any, map[string]any, map[any]any:
		v.Refuse("expected a single value (a name with a dot needs quotes in TOML)")
		return ""
	}
	if v.content == nil || v.content == "" {
		v.Refuse("the value is missing")
		return ""
	}
	return fmt.Sprint(v.content)
}

// Parsed returns a function for [Fields] that converts a key's value with parse, and stores the result in into. The
// function records a mistake if the value is missing, or if parse fails.
func Parsed[T any](into *T, parse func(string) (T, error)) func(Value) {
	return func(v Value) {
		text := v.Text()
		if text == "" {
			return
		}
		var err error
		if *into, err = parse(strings.TrimSpace(text)); err != nil {
			v.Refuse("%v", err)
		}
	}
}
