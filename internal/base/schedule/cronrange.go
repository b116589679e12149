package schedule

import (
	"regexp"
	"strconv"
	"strings"
)

var cronRange = regexp.MustCompile(`^(\d{1,2})(?:-(\d{1,2}))?(?:/([1-9]\d?))?$`)

// listLooseRanges replaces each range that wraps around, and begins or ends outside its field, by a list of its values.
// An example is 24-6 for the hours 0 to 6. The library refuses such ranges, but earlier releases have stored them.
func listLooseRanges(fields []string) string {
	bounds := [5]struct{ low, high int }{{0, 59}, {0, 23}, {1, 31}, {1, 12}, {0, 7}}
	var line []string
	for i, field := range fields {
		var terms []string
		for term := range strings.SplitSeq(field, ",") {
			terms = append(terms, listLooseRange(term, bounds[i].low, bounds[i].high)...)
		}
		line = append(line, strings.Join(terms, ","))
	}
	return strings.Join(line, " ")
}

// listLooseRange does that for one term of a field whose values go from low to high.
func listLooseRange(term string, low, high int) (values []string) {
	parts := cronRange.FindStringSubmatch(term)
	if parts == nil {
		return []string{term}
	}
	first, _ := strconv.Atoi(parts[1]) // the pattern admits only numbers
	last, _ := strconv.Atoi(parts[2])
	step, _ := strconv.Atoi(parts[3])
	if parts[2] == "" && step > 0 { // a value with a step runs to the end of its field
		last = high
	} else if parts[2] == "" {
		return []string{term}
	}
	size := high - low + 1
	wraps := first > last && last <= high && first <= last+size
	if isLoose := first > high || last < low; !wraps || !isLoose {
		return []string{term}
	}
	for value := first; value <= last+size; value += max(step, 1) {
		values = append(values, strconv.Itoa((value-low)%size+low))
	}
	return values
}
