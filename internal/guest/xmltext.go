package guest

import (
	"encoding/xml"
	"slices"
	"strings"
)

// editElements replaces the elements at some paths, which are written as for [editTags]. All other text stays as it is,
// and so does a text that cannot be read.
func editElements(text string, edit func(element string) string, paths ...string) string {
	var edited strings.Builder
	var open []string
	decoder := xml.NewDecoder(strings.NewReader(text))
	for {
		begin := decoder.InputOffset()
		token, err := decoder.Token()
		if err != nil {
			return text
		}
		path := ""
		switch token := token.(type) {
		case xml.StartElement:
			inner := append(slices.Clone(open), pathName(token.Name))
			path = strings.Join(inner, " ")
			leadsToPath := slices.ContainsFunc(paths, func(p string) bool { return strings.HasPrefix(p, path+" ") })
			if leadsToPath {
				open = inner
			} else if decoder.Skip() != nil { // any other element is one part, with all that it contains
				return text
			}
		case xml.EndElement:
			open = open[:len(open)-1]
			if len(open) == 0 {
				return edited.String() + text[begin:]
			}
		}
		part := text[begin:decoder.InputOffset()]
		if slices.Contains(paths, path) {
			part = edit(part)
		}
		edited.WriteString(part)
	}
}

func withoutElements(text string, paths ...string) string {
	return editElements(text, func(string) string { return "" }, paths...)
}

// withFirstChild puts XML at the beginning of the element at a path.
func withFirstChild(text, parent, child string) string {
	return editTags(text, func(path, tag string) string {
		if path != parent {
			return tag
		}
		if open, empty := strings.CutSuffix(tag, "/>"); empty {
			name := path[strings.LastIndex(path, " ")+1:]
			return open + ">" + child + "</" + name + ">"
		}
		return tag + child
	})
}

// withAttributes is [withAttribute] for the element at a path, with pairs of names and values.
func withAttributes(text, element string, pairs ...string) string {
	return editTags(text, func(path, tag string) string {
		if path != element {
			return tag
		}
		for i := 0; i < len(pairs); i += 2 {
			tag = withAttribute(tag, pairs[i], pairs[i+1])
		}
		return tag
	})
}
