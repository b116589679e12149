package guest

import (
	"cmp"
	"encoding/xml"
	"errors"
	"slices"
	"strings"
)

// merge is a three-way merge of a domain's XML: it applies the difference between base and changed to local. It
// compares whole parts: each device, and each other child of <domain> or <metadata>. A part is taken whole from either
// local or changed, so that untrusted text from a record never alters the meaning of a path in the host's part.
// replaced names the parts of local that were replaced or removed.
func merge(local, base, changed string) (_ string, replaced []string, _ error) {
	ours, errOurs := split(local)
	was, errWas := split(base)
	theirs, errTheirs := split(changed)
	if err := errors.Join(errOurs, errWas, errTheirs); err != nil {
		return "", nil, err
	}

	added := slices.DeleteFunc(theirs.keys, func(key string) bool { return ours.parts[key] != "" })
	texts := []string{ours.open}
	for _, key := range slices.Concat(ours.keys, added) {
		text := ours.parts[key]
		switch {
		case was.parts[key] == theirs.parts[key]: // unchanged, so the local text stays
		case text == "": // only the changed side has it
			text = theirs.parts[key]
		case key == "devices" || key == "metadata":
			inner, within, err := merge(text, was.parts[key], theirs.parts[key])
			if err != nil {
				return "", nil, err
			}
			text = inner
			replaced = append(replaced, within...)
		default:
			text = theirs.parts[key]
			replaced = append(replaced, key)
		}
		texts = append(texts, text)
	}
	return strings.Join(append(texts, ours.end), "\n"), replaced, nil
}

// container is an element, with the text of its children by key.
type container struct {
	open, end string
	keys      []string
	parts     map[string]string
}

// child is what tells an element from its siblings.
type child struct {
	XMLName xml.Name
	Type    string `xml:"type,attr"`
	Index   string `xml:"index,attr"`
	MAC     struct {
		Address string `xml:"address,attr"`
	} `xml:"mac"`
	Target struct {
		Dev  string `xml:"dev,attr"`
		Name string `xml:"name,attr"`
		Port string `xml:"port,attr"`
	} `xml:"target"`
}

// key returns the name by which the same element is found in two versions of a domain's XML, such as "disk vda".
func (c child) key() string {
	which := cmp.Or(c.MAC.Address, c.Target.Dev, c.Target.Name, c.Target.Port, c.XMLName.Space)
	if c.XMLName.Local == "controller" {
		which = c.Type + c.Index
	}
	return strings.TrimSpace(c.XMLName.Local + " " + which)
}

// split takes the text of one element apart, into its own tags and the text of each child.
func split(text string) (container, error) {
	c := container{parts: map[string]string{}}
	decoder := xml.NewDecoder(strings.NewReader(text))
	for {
		begin := decoder.InputOffset()
		token, err := decoder.Token()
		if err != nil {
			return c, err
		}
		switch token := token.(type) {
		case xml.EndElement:
			c.end = text[begin:]
			if open, empty := strings.CutSuffix(c.open, "/>"); empty { // it may get children
				c.open = open + ">"
				c.end = "</" + token.Name.Local + ">"
			}
			return c, nil
		case xml.StartElement:
			if c.open == "" { // the element's own start tag
				c.open = text[:decoder.InputOffset()]
				continue
			}
			var part child
			if err := decoder.DecodeElement(&part, &token); err != nil {
				return c, err
			}
			if c.parts[part.key()] == "" {
				c.keys = append(c.keys, part.key())
			}
			c.parts[part.key()] += text[begin:decoder.InputOffset()]
		}
	}
}
