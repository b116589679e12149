package schedule

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

var cronRange = regexp.MustCompile(`^([^-/]+)(?:-([^-/]+))?(?:/([^-/]+))?$`)

// cronField describes one of the five fields of a cron line.
type cronField struct {
	unit      string
	low, high int
	names     string // of the values from low on
}

func cronFields() [5]cronField {
	return [5]cronField{
		{"minute", 0, 59, ""},
		{"hour", 0, 23, ""},
		{"day", 1, 31, ""},
		{"month", 1, 12, "jan feb mar apr may jun jul aug sep oct nov dec"},
		{"weekday", 0, 7, "sun mon tue wed thu fri sat"},
	}
}

// refuse returns the error for a text that is no value of the field.
func (f cronField) refuse(text string) error {
	values := fmt.Sprintf("numbers from %d to %d", f.low, f.high)
	if firstName, _, hasNames := strings.Cut(f.names, " "); hasNames {
		values += ", or names like " + firstName
	}
	return fmt.Errorf("the %s %.30q is not valid: use %s, with lists, ranges, and steps that are shorter than their range", f.unit, text, values)
}

// listLooseRanges replaces each range that wraps around, and begins or ends outside its field, by a list of its values.
// An example is 24-6 for the hours 0 to 6. The library refuses such ranges, but earlier releases have stored them.
func listLooseRanges(fields []string) string {
	var line []string
	for i, field := range fields {
		var terms []string
		for term := range strings.SplitSeq(field, ",") {
			terms = append(terms, cronFields()[i].listLooseRange(term)...)
		}
		// A range such as 25-0 has no values. For the library, a comma alone is an empty list.
		line = append(line, cmp.Or(strings.Join(terms, ","), ","))
	}
	return strings.Join(line, " ")
}

// listLooseRange does that for one term of the field.
func (f cronField) listLooseRange(term string) (values []string) {
	parts := cronRange.FindStringSubmatch(term)
	if parts == nil {
		return []string{term}
	}
	first := f.value(parts[1])
	last := f.value(cmp.Or(parts[2], strconv.Itoa(f.high))) // a value with a step runs to the end of its field
	step, err := strconv.Atoi(cmp.Or(parts[3], "1"))
	if err != nil {
		return []string{term}
	}
	size := f.high - f.low + 1
	end := last + size // as if the values went on after high
	count := end - first + 1

	isRange := parts[2] != "" || parts[3] != ""
	wraps := first > last && last >= 0 && last <= f.high
	isLoose := first > f.high || last < f.low
	// Earlier releases refuse a step that leaves the range at once, but do not check that for a negative count.
	stepFits := step == 1 || (step > 1 && (step < count || count < 0))
	if !isRange || !wraps || !isLoose || !stepFits {
		return []string{term}
	}
	for value := first; value <= end; value += step {
		values = append(values, strconv.Itoa((value-f.low)%size+f.low))
	}
	return values
}

// value returns the value of a name or number, or -1 if the text is neither.
func (f cronField) value(text string) int {
	if i := slices.Index(strings.Fields(f.names), strings.ToLower(text)); i >= 0 {
		return f.low + i
	}
	if n, err := strconv.Atoi(text); err == nil {
		return n
	}
	return -1
}
