package page

import (
	"cmp"
	"context"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/localsnap/localsnap/api/client"
	"github.com/localsnap/localsnap/internal/bytesize"
	"github.com/localsnap/localsnap/internal/phrase"
)

// actionView is the data of a form.
type actionView struct {
	action
	Action     string // its name
	File, Name string // its object: a volume and its snapshot or, with only Name, a pool or user
	Back       string
	Refusal    string        // why the last submission failed
	Copy       []instruction // lines to copy; the form then has nothing to submit

	ID       string // of the target of a pinned action
	deletion        // any action may set its Obstacle, which replaces the fields and the button
	disabling
}

// field returns the field with the given name, which must exist.
func (v *actionView) field(name string) *field {
	return &v.Fields[slices.IndexFunc(v.Fields, func(f field) bool { return f.Name == name })]
}

func (v *actionView) drop(name string) {
	v.Fields = slices.DeleteFunc(v.Fields, func(f field) bool { return f.Name == name })
}

// Fixed reports whether a part of the object, File or Name, is given and has no input of its own.
func (v *actionView) Fixed(name string) bool {
	value := v.Name
	if name == "File" {
		value = v.File
	}
	return value != "" && !slices.ContainsFunc(v.Fields, func(f field) bool { return f.Name == name })
}

var (
	errReadOnly = &client.Error{Code: client.InvalidUser, Detail: "your token is read-only: log in with another one to make changes"}
	errNoAdmin  = &client.Error{Code: client.InvalidUser, Detail: "this form is for administrators: log in with an administrator's token"}
)

// showForm renders the form of an action.
func (p *page) showForm(w http.ResponseWriter, r *http.Request, v *visitor) {
	_, a, _ := findAction(r)
	switch {
	case v.ReadOnly:
		p.fail(w, r, v, errReadOnly)
	case a.admin && !v.Admin:
		p.fail(w, r, v, errNoAdmin)
	default:
		p.form(w, r, v, http.StatusOK, "")
	}
}

// act executes a submitted form.
func (p *page) act(w http.ResponseWriter, r *http.Request, v *visitor) {
	name, a, ok := findAction(r)
	if !ok || a.do == nil && a.reveal == nil {
		http.NotFound(w, r)
		return
	}
	if a.reveal != nil {
		p.reveal(w, r, v, a)
		return
	}

	result := url.Values{"done": {name}}
	v.api.Warn = func(warning string) { // the URL gets only a flag, so that a link cannot put text on the page
		if strings.Contains(warning, phrase.Adopted) {
			result.Set("adopted", "1")
		}
	}
	err := a.checkTarget(r.Context(), v, r.PostForm)
	var next string
	if err == nil {
		next, err = a.do(r.Context(), v, r.PostForm)
	}
	if err != nil {
		p.form(w, r, v, http.StatusConflict, reason(err))
		return
	}
	for _, f := range a.Fields {
		if size := r.PostFormValue(f.Name); f.size && !isExact(r.PostForm) && bytesize.Rounding(size) != "" {
			result.Add("rounded", size)
		}
	}
	separator := "?"
	if strings.Contains(next, "?") {
		separator = "&"
	}
	http.Redirect(w, r, next+separator+result.Encode(), http.StatusSeeOther)
}

// checkTarget returns an error if the target of a submitted form is no longer as the form has described it.
func (a action) checkTarget(ctx context.Context, v *visitor, form url.Values) error {
	if !a.pinned {
		return nil
	}
	t := postedTarget(form)
	if err := v.checkUnreplaced(ctx, t); err != nil || !a.deletes {
		return err
	}
	return v.checkPurged(ctx, t, form.Get("Purged"))
}

// reveal executes a form whose result is secret, and so must not pass through the URL of a redirect.
func (p *page) reveal(w http.ResponseWriter, r *http.Request, v *visitor, a action) {
	lines, err := a.reveal(r.Context(), v, r.PostForm)
	if err != nil {
		p.form(w, r, v, http.StatusConflict, reason(err))
		return
	}
	a.Says, a.Fields = a.revealed, nil
	body := &actionView{action: a, Back: a.home}
	for _, line := range lines {
		body.Copy = append(body.Copy, instruction{Command: line})
	}
	p.show(w, r, http.StatusOK, "action", view{Title: a.Title, At: a.home, Visitor: v, Body: body})
}

// form renders an action's form. After a refusal it retains the visitor's input.
func (p *page) form(w http.ResponseWriter, r *http.Request, v *visitor, status int, refusal string) {
	name, a, ok := findAction(r)
	if !ok {
		http.NotFound(w, r)
		return
	}
	home := cmp.Or(a.home, "/volumes")
	body := &actionView{action: a, Action: name, File: r.FormValue("File"), Name: r.FormValue("Name"), Refusal: refusal, Back: home}
	body.Fields = slices.DeleteFunc(slices.Clone(a.Fields), func(f field) bool { return f.Admin && !v.Admin })
	if body.Fixed("File") {
		body.Back = volumePage(body.File)
	}
	err := body.pin(r, v)
	if err == nil && a.prepare != nil {
		err = a.prepare(r.Context(), v, body)
	}
	if err != nil && refusal == "" {
		p.fail(w, r, v, err)
		return
	}
	fillIn(body.Fields, r, v)
	p.show(w, r, status, "action", view{Title: a.Title, At: home, Visitor: v, Body: body})
}

// pin looks up the target of a pinned action. After a refusal the form retains its first target, so that
// a second click cannot hit the one that has replaced it.
func (v *actionView) pin(r *http.Request, who *visitor) error {
	if !v.pinned {
		return nil
	}
	t, err := who.targetAt(r.Context(), v.File, v.Name)
	v.ID = cmp.Or(r.PostFormValue("ID"), t.ID)
	switch {
	case err != nil:
		return err
	case v.ID != t.ID:
		v.Obstacle = "it has been replaced"
	case v.deletes:
		v.deletion, err = who.describeDeletion(r.Context(), t)
	}
	return err
}

// fillIn sets the values of fields that depend on the request: the visitor's input, the time and the user.
func fillIn(fields []field, r *http.Request, v *visitor) {
	for i := range fields {
		f := &fields[i]
		if f.now != nil {
			f.Value = f.now()
		}
		if f.Name == "Owner" {
			f.Value = v.user()
		}
		if typed, ok := r.Form[f.Name]; ok && !f.secret {
			f.Value = typed[0]
		}
	}
}

// checked reports whether a form's checkbox is set.
func checked(form url.Values, name string) bool { return form.Get(name) != "" }
