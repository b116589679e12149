package prose

import (
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"slices"

	"tidemark/internal/base/lists"
)

// MarshalText renders the text. So it is a string in all JSON, except that of [Marshal].
func (t Text) MarshalText() ([]byte, error) { return []byte(t.String()), nil }

// Marshal is [json.Marshal] for another process of Tidemark. A text that has values, or seems to, is a list of its parts.
func Marshal(value any) ([]byte, error) {
	return jsonv2.Marshal(value, EncodeTexts(func(t Text) any {
		if !t.MayHaveValues() {
			return t.String()
		}
		return slices.Collect(t.parts())
	}))
}

// EncodeTexts returns the options of [json.Marshal], except that each text is encoded as what f returns for it.
func EncodeTexts(f func(Text) any) jsonv2.Options {
	encode := func(enc *jsontext.Encoder, t Text) error { return jsonv2.MarshalEncode(enc, f(t)) }
	return jsonv2.JoinOptions(json.DefaultOptionsV1(), jsonv2.WithMarshalers(jsonv2.MarshalToFunc(encode)))
}

// UnmarshalJSON takes what [Marshal] writes, or a string from 0.6.0.
func (t *Text) UnmarshalJSON(data []byte) error {
	if jsontext.Value(data).Kind() != '[' {
		var rendered string
		err := json.Unmarshal(data, &rendered)
		*t = Read(rendered)
		return err
	}
	var parts []part
	err := json.Unmarshal(data, &parts)
	*t = Join(lists.Map(parts, part.text), "")
	return err
}
