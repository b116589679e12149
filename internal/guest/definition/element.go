package definition

import (
	"encoding/xml"
	"errors"
	"fmt"
	"html"
	"maps"
	"slices"
	"strings"
)

const (
	definitionBytesMax = 1 << 20
	depthMax           = 32
)

// element is a node of an XML document. Methods that only read accept nil, so that look-ups can be chained.
//
// Output is always written from this tree and never copied from the input, so libvirt cannot read into it what Go's
// parser did not see, such as an entity.
type element struct {
	name     string // with its namespace, if it has one: {URI}name
	attrs    map[string]string
	text     string
	children []*element
	trusted  string // XML of the caller's, which is written as it is
}

// newElement takes attributes as pairs of name and value.
func newElement(name string, attrs ...string) *element {
	e := &element{name: name, attrs: map[string]string{}}
	for pair := range slices.Chunk(attrs, 2) {
		e.set(pair[0], pair[1])
	}
	return e
}

func parseXML(text string) (*element, error) {
	if len(text) > definitionBytesMax {
		return nil, fmt.Errorf("it is longer than %d bytes", definitionBytesMax)
	}
	decoder := xml.NewDecoder(strings.NewReader(text))
	for {
		token, err := decoder.Token()
		if err != nil {
			return nil, err
		}
		if start, ok := token.(xml.StartElement); ok {
			return parseElement(decoder, start, 1)
		}
	}
}

func parseElement(decoder *xml.Decoder, start xml.StartElement, depth int) (*element, error) {
	if depth > depthMax {
		return nil, errors.New("its elements are nested too deeply")
	}
	e := newElement(qualified(start.Name))
	for _, a := range start.Attr {
		if a.Name.Space != "xmlns" && a.Name.Local != "xmlns" {
			e.set(qualified(a.Name), a.Value)
		}
	}
	var text []byte
	for {
		token, err := decoder.Token()
		if err != nil {
			return nil, err
		}
		switch token := token.(type) {
		case xml.StartElement:
			child, err := parseElement(decoder, token, depth+1)
			if err != nil {
				return nil, err
			}
			e.add(child)
		case xml.CharData:
			text = append(text, token...)
		case xml.EndElement:
			e.text = strings.TrimSpace(string(text))
			return e, nil
		}
	}
}

func qualified(name xml.Name) string {
	if name.Space == "" {
		return name.Local
	}
	return "{" + name.Space + "}" + name.Local
}

// split returns the two parts of the element's name, which has the form NAME or {NAMESPACE}NAME.
func (e *element) split() (namespace, local string) {
	end := strings.LastIndexByte(e.name, '}')
	return strings.Trim(e.name[:end+1], "{}"), e.name[end+1:]
}

func (e *element) get(attr string) string {
	if e == nil {
		return ""
	}
	return e.attrs[attr]
}

// set sets an attribute, or removes it if value is empty.
func (e *element) set(attr, value string) {
	e.attrs[attr] = value
	if value == "" {
		delete(e.attrs, attr)
	}
}

func (e *element) content() string {
	if e == nil {
		return ""
	}
	return e.text
}

func (e *element) all(name string) []*element {
	if e == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(e.children), func(c *element) bool { return c.name != name })
}

func (e *element) child(name string) *element {
	if found := e.all(name); len(found) > 0 {
		return found[0]
	}
	return nil
}

// ensure returns the child, which it adds if it is missing.
func (e *element) ensure(name string) *element {
	if e.child(name) == nil {
		e.add(newElement(name))
	}
	return e.child(name)
}

// add appends the children that are not nil, and returns e.
func (e *element) add(children ...*element) *element {
	for _, c := range children {
		if c != nil {
			e.children = append(e.children, c)
		}
	}
	return e
}

func (e *element) remove(names ...string) {
	e.children = slices.DeleteFunc(e.children, func(c *element) bool { return slices.Contains(names, c.name) })
}

func (e *element) clone() *element {
	c := &element{name: e.name, attrs: maps.Clone(e.attrs), text: e.text}
	for _, child := range e.children {
		c.add(child.clone())
	}
	return c
}

func (e *element) String() string {
	var b strings.Builder
	e.write(&b, "")
	return b.String()
}

func (e *element) write(b *strings.Builder, indent string) {
	namespace, tag := e.split()
	if namespace == "" {
		fmt.Fprintf(b, "%s<%s", indent, tag)
	} else { // libosinfo is the only namespace that allowed.txt permits
		tag = "libosinfo:" + tag
		fmt.Fprintf(b, "%s<%s xmlns:libosinfo='%s'", indent, tag, html.EscapeString(namespace))
	}
	for _, name := range slices.Sorted(maps.Keys(e.attrs)) {
		fmt.Fprintf(b, " %s='%s'", name, html.EscapeString(e.attrs[name]))
	}
	content := html.EscapeString(e.text) + e.trusted
	if content == "" && len(e.children) == 0 {
		b.WriteString("/>\n")
		return
	}
	b.WriteString(">" + content)
	if len(e.children) > 0 {
		b.WriteString("\n")
		for _, c := range e.children {
			c.write(b, indent+"  ")
		}
		b.WriteString(indent)
	}
	fmt.Fprintf(b, "</%s>\n", tag)
}
