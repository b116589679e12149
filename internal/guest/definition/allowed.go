package definition

import (
	_ "embed" // for allowed.txt
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"
)

//go:embed allowed.txt
var allowedText string

const (
	omissionsMax = 100
	textBytesMax = 16 << 10
	textField    = "TEXT" // stands for an element's content among its attributes
)

// The patterns leave long bounds to [accepts], because every command would spend milliseconds compiling them.
var (
	// A word has no comma, equals sign, slash, quote or space, so it is neither a path nor a further option of qemu's.
	wordPattern    = regexp.MustCompile(`^(-[0-9]{1,20}|\w[\w.:+-]*)$`)
	wordsPattern   = regexp.MustCompile(`^[\w.+ -]+$`)
	zonePattern    = regexp.MustCompile(`^\w[\w/+-]*$`)
	tapPattern     = regexp.MustCompile(`^(vnet|macvtap)[0-9]+$`) // the names that libvirt gives
	numbersPattern = regexp.MustCompile(`^[0-9][0-9,^-]*$`)
)

// rule is a line of allowed.txt, which explains the notation.
type rule struct {
	names    []string
	ignored  bool
	checked  bool // dropped, after naming what the rule does not list
	repeats  bool
	fields   map[string]string // the allowed values, by attribute
	children []*rule
}

// allowList parses allowed.txt, and returns the rule for <domain>.
func allowList() *rule {
	parents := []*rule{{}} // the last rule of each depth, below a root without a name
	for line := range strings.Lines(strings.ReplaceAll(allowedText, "\\\n", "")) {
		line, _, _ = strings.Cut(line, "#")
		words := strings.Fields(line)
		if len(words) == 0 {
			continue
		}
		depth := strings.Index(line, words[0]) / 2 // two spaces for each level
		parent := parents[depth]
		if name, isGroup := strings.CutPrefix(words[0], "@"); isGroup {
			group := parents[0].find(newElement(name))
			parent.children = append(parent.children, group.children...)
			continue
		}
		r := parseRule(words[0], words[1:])
		parent.children = append(parent.children, r)
		parents = append(parents[:depth+1], r)
	}
	return parents[0].find(newElement("domain"))
}

func parseRule(names string, fields []string) *rule {
	r := &rule{fields: map[string]string{}}
	names, r.ignored = strings.CutPrefix(names, "-")
	names, r.checked = strings.CutPrefix(names, "~")
	names, r.repeats = strings.CutSuffix(names, "*")
	r.names = strings.Split(names, "|")
	for _, field := range fields {
		name, values, _ := strings.Cut(field, "=")
		r.fields[name] = values
	}
	return r
}

// find returns the rule of the allow-list for a child of r's element, or nil if the child is not allowed. It is the
// first of r's child rules that names the element and accepts its required attributes.
func (r *rule) find(child *element) *rule {
	for _, c := range r.children {
		if slices.Contains(c.names, child.name) && c.selects(child) {
			return c
		}
	}
	return nil
}

// selects reports whether e has allowed values in all fields that the rule requires.
func (r *rule) selects(e *element) bool {
	for field, values := range r.fields {
		name, required := strings.CutSuffix(field, "!") // allowed.txt marks a required field with "!"
		value := e.get(name)
		if name == textField {
			value = e.text
		}
		if required && !accepts(values, value) {
			return false
		}
	}
	return true
}

// accepts reports whether the allow-list permits value for an attribute or an element's text. values is the rule's
// entry for that field: the name of a pattern, or alternatives with "|" between them. An empty entry permits a single
// word.
func accepts(values, value string) bool {
	switch values {
	case "":
		return len(value) <= 128 && wordPattern.MatchString(value)
	case "WORDS":
		return len(value) <= 128 && wordsPattern.MatchString(value)
	case "NUMBERS":
		return len(value) <= 1000 && numbersPattern.MatchString(value)
	case "ZONE":
		return len(value) <= 64 && zonePattern.MatchString(value)
	case "TAP":
		return tapPattern.MatchString(value)
	case "LINES":
		return accepts("LINE", strings.NewReplacer("\n", " ", "\r", " ", "\t", " ").Replace(value))
	case "LINE":
		return len(value) <= textBytesMax && !strings.ContainsFunc(value, unicode.IsControl)
	default:
		return slices.Contains(strings.Split(values, "|"), value)
	}
}

// filter removes from the XML element e all attributes, text and children that the allow-list's rule r does not permit,
// and names them in omitted. path is e's name in those messages. emptied reports that the removals have left e empty.
// The caller then removes e too, because libvirt refuses many elements when they are empty.
func (r *rule) filter(e *element, path string, omitted *omissions) (emptied bool) {
	lost := false
	// keep returns the value of a field if the rule allows it, and else "".
	keep := func(field, value string) string {
		values, listed := r.fields[field]
		_, required := r.fields[field+"!"]
		if value == "" || required { // find has checked the required fields
			return value
		}
		if listed && accepts(values, value) {
			return value
		}
		if _, ignored := r.fields["-"+field]; !ignored {
			omitted.add(attribute(strings.TrimSuffix(path, "/"), field, value))
			lost = true
		}
		return ""
	}
	delete(e.attrs, textField)
	for _, name := range slices.Sorted(maps.Keys(e.attrs)) {
		e.set(name, keep(name, e.attrs[name]))
	}
	e.text = keep(textField, e.text)

	// Unless its rule lets a child repeat, only the first of each name stays. Build replaces only the first, so a second one
	// would reach libvirt unchanged.
	seen := map[string]bool{}
	e.children = slices.DeleteFunc(e.children, func(child *element) bool {
		childRule := r.find(child)
		switch {
		case childRule != nil && childRule.ignored:
			return true
		case childRule == nil, seen[child.name] && !childRule.repeats, !childRule.complete(child):
			omitted.add(path + describe(child))
			lost = true
			return true
		}
		seen[child.name] = true
		_, name := child.split()
		emptied := childRule.filter(child, path+name+"/", omitted)
		lost = lost || emptied
		return emptied || childRule.checked
	})

	isEmpty := e.text == "" && len(e.attrs)+len(e.children) == 0
	return lost && isEmpty
}

// complete reports whether e has each child that the rule demands with "+NAME", in a form that the allow-list permits.
func (r *rule) complete(e *element) bool {
	for field := range r.fields {
		name, needed := strings.CutPrefix(field, "+")
		if !needed {
			continue
		}
		if child := e.child(name); child == nil || r.find(child) == nil {
			return false
		}
	}
	return true
}

func attribute(path, name, value string) string {
	if name == textField {
		name = "text"
	}
	return fmt.Sprintf("%s %s=%.80q", path, name, value)
}

// describe names an element for the user, with the first attribute that tells what it is.
func describe(e *element) string {
	namespace, text := e.split()
	if strings.HasPrefix(namespace, "http://libvirt.org/schemas/domain/qemu/") {
		text = "qemu:" + text
	}
	for _, name := range []string{"type", "model", "name"} {
		if value := e.get(name); value != "" {
			return attribute(text, name, value)
		}
	}
	return text
}

// omissions names what was left out, each thing once.
type omissions []string

// drop removes children of the element at path, and names them with a reason.
func (o *omissions) drop(e *element, path, why string, names ...string) {
	for _, name := range names {
		if child := e.child(name); child != nil {
			o.add(path + "/" + describe(child) + " (" + why + ")")
			e.remove(name)
		}
	}
}

// compare tells the user of attributes that building the domain has changed or removed. was and is are the element at
// path before and after. Only the named attributes are compared.
func (o *omissions) compare(was, is *element, path string, names ...string) {
	for _, name := range names {
		if value := was.get(name); value != "" && value != is.get(name) {
			o.add(attribute(path, name, value))
		}
	}
}

// add appends the description of one part that was left out of a definition, shortened and made printable, unless it is
// listed already. Once the list has [omissionsMax] entries, it only gets a final "and more".
func (o *omissions) add(what string) {
	what = fmt.Sprintf("%.200s", strings.TrimSpace(what))
	if strings.ContainsFunc(what, func(r rune) bool { return !unicode.IsPrint(r) }) {
		what = strconv.Quote(what)
	}
	if len(*o) >= omissionsMax {
		what = "and more"
	}
	if !slices.Contains(*o, what) {
		*o = append(*o, what)
	}
}
