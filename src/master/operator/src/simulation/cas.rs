//! Real keys, which each thread generates and parses once, and who accepts whom with them.

use std::cell::{OnceCell, RefCell};
use std::rc::Rc;

use kontiki_pki::{ClusterKeys, ca};

use crate::ca_rotation::CaFacts;

thread_local! {
    static KNOWN: RefCell<Vec<Rc<Cas>>> = RefCell::default();
    static FIRST: Rc<Cas> = Cas::of(&ClusterKeys::create().unwrap());
}

pub(super) struct Cas {
    pub(super) keys: ClusterKeys,
    pub(super) facts: CaFacts,
    trusted: Vec<String>,
    cross_signing: Vec<String>,
    next: [OnceCell<ClusterKeys>; 2],
}

impl Cas {
    pub(super) fn first() -> Rc<Cas> {
        FIRST.with(Rc::clone)
    }

    pub(super) fn of(keys: &ClusterKeys) -> Rc<Cas> {
        KNOWN.with_borrow_mut(|known| {
            if let Some(cas) = known.iter().find(|cas| cas.keys == *keys) {
                return cas.clone();
            }
            let cas = Rc::new(Cas {
                keys: keys.clone(),
                facts: CaFacts::of(keys).unwrap(),
                trusted: ca::public_key_pins(&keys.trust().ca_pem),
                cross_signing: ca::public_key_pins(&keys.cross_signing_cas_pem()),
                next: Default::default(),
            });
            known.push(cas.clone());
            cas
        })
    }

    pub(super) fn next(&self, is_stolen: bool) -> ClusterKeys {
        self.next[usize::from(is_stolen)]
            .get_or_init(|| self.keys.in_next_phase(is_stolen).unwrap())
            .clone()
    }

    /// Whether it accepts a certificate that was issued with those keys.
    pub(super) fn trusts(&self, issuer: &Cas) -> bool {
        self.trusted.contains(&issuer.facts.pin)
    }

    /// The same for a certificate that comes with its cross-signed chain.
    pub(super) fn verifies(&self, issuer: &Cas) -> bool {
        self.trusts(issuer)
            || issuer
                .cross_signing
                .iter()
                .any(|pin| self.trusted.contains(pin))
    }
}
