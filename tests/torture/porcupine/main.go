// Checks a history of single-key operations with Porcupine, and prints Ok, Illegal or Unknown.
//
// It uses only values and times, and none of the revisions or watch events that Kvorum's checker
// relies on.
package main

import (
	"encoding/json"
	"fmt"
	"log"
	"maps"
	"math"
	"os"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

// A missing key has the empty value, which no client writes.
type item struct{ Action, Key, Value string }

type call struct {
	Kind, Outcome       string
	Start, End          float64
	Succeeded           bool
	When, Writes, Reads []item
}

func step(state, input, _ any) (bool, any) {
	value, c := state.(string), input.(call)
	if c.Kind == "get" {
		return c.Reads[0].Value == value, value
	}
	applies, next := true, c.Writes[0].Value
	switch c.Kind {
	case "append":
		next = value + next
	case "delete":
		applies = value != ""
	case "txn":
		applies = value == c.When[0].Value
	}
	if !applies {
		next = value
	}
	return c.Outcome == "unknown" || c.Succeeded == applies, next
}

func byKey(history []porcupine.Operation) [][]porcupine.Operation {
	keys := map[string][]porcupine.Operation{}
	for _, operation := range history {
		c := operation.Input.(call)
		key := slices.Concat(c.Writes, c.Reads)[0].Key
		keys[key] = append(keys[key], operation)
	}
	return slices.Collect(maps.Values(keys))
}

func main() {
	var history []porcupine.Operation
	for decoder := json.NewDecoder(os.Stdin); decoder.More(); {
		c := call{Succeeded: true}
		if err := decoder.Decode(&c); err != nil {
			log.Fatal(err)
		}
		isRead := c.Kind == "get" && c.Outcome == "ok"
		isWrite := len(c.Writes) > 0 && c.Outcome != "not-applied"
		if !isRead && !isWrite {
			continue
		}
		end := int64(c.End * 1e9)
		if c.Outcome == "unknown" {
			end = math.MaxInt64
		}
		history = append(history, porcupine.Operation{Input: c, Call: int64(c.Start * 1e9), Return: end})
	}
	model := porcupine.Model{Partition: byKey, Init: func() any { return "" }, Step: step}
	fmt.Println(porcupine.CheckOperationsTimeout(model, history, 2*time.Minute))
}
