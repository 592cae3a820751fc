//! Which annotations refuse an Ingress. `cases.yaml` has them as users write them.

use serde::Deserialize;

use super::*;

#[derive(Deserialize)]
struct Cases {
    refused: Vec<Annotations>,
    served: Vec<Annotations>,
    refused_services: Vec<Annotations>,
    served_services: Vec<Annotations>,
}

fn cases() -> Cases {
    kontiki_schema::yaml::decode(include_str!("cases.yaml")).expect("valid")
}

/// As the view of an Ingress keeps them.
fn found(annotations: &Annotations) -> Vec<Restriction> {
    let mut kept = annotations.clone();
    kept.retain(|key, _| is_relevant(key));
    of_ingress(&kept)
}

#[test]
fn each_restriction_is_found_once_and_can_be_accepted() {
    let mut missed = Vec::new();
    for mut annotations in cases().refused {
        let [restriction] = &found(&annotations)[..] else {
            missed.push((found(&annotations), annotations));
            continue;
        };
        annotations.insert(ACCEPT_ANNOTATION.into(), "*, other.example/auth".into());
        assert_eq!(found(&annotations).len(), 1, "{annotations:?}");
        let accepted = format!("other.example/auth, {}", restriction.annotation);
        annotations.insert(ACCEPT_ANNOTATION.into(), accepted);
        assert_eq!(found(&annotations), [], "{annotations:?}");
    }
    assert!(missed.is_empty(), "{missed:#?}");
}

#[test]
fn harmless_annotations_are_no_restriction() {
    let refused = Vec::from_iter(cases().served.iter().flat_map(found));
    assert!(refused.is_empty(), "{refused:#?}");
}

#[test]
fn a_service_restricts_only_by_what_controllers_read_from_it() {
    let none = Annotations::new();
    for annotations in cases().refused_services {
        let found = of_service("web", &annotations, &none);
        assert_eq!(found.len(), 1, "{annotations:?}");
        let accepting = [(ACCEPT_ANNOTATION.to_owned(), found[0].annotation.clone())];
        assert_eq!(of_service("web", &annotations, &accepting.into()), []);
    }
    for annotations in cases().served_services {
        assert_eq!(of_service("web", &annotations, &none), []);
    }
}

#[test]
fn every_beginning_of_a_snippet_is_read() {
    let text = "if ($a ~ \"é\\\"\") { add_header ${b}ü 'c;\\'; } # d\nf(\"g\\\", `h)`, /i/) -> j(";
    for (end, _) in text.char_indices() {
        let snippet = format!("{}\n;deny all;", &text[..end]);
        assert!(!snippets::is_harmless_nginx(&snippet), "{snippet}");
        assert!(!snippets::is_harmless_skipper(&format!(
            "compress({snippet}"
        )));
    }
}
