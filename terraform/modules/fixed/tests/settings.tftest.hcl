variables {
  masters = 1
  workers = 1
  ids     = { masters = ["a"], workers = ["w"] }
}

run "created" {
  variables {
    values = { name = "shop" }
    now    = "1"
  }

  assert {
    condition     = length(output.refusals) == 0
    error_message = "It is refused."
  }
}

run "changed" {
  command = plan

  variables {
    values = { name = "blog" }
    now    = "2"
  }

  assert {
    condition     = strcontains(one(output.refusals), "cannot change name")
    error_message = "It is not refused for that reason."
  }
}

run "named_by_a_later_version" {
  variables {
    values = { name = "shop", gateway = 1 }
    now    = "3"
  }

  assert {
    condition     = length(output.refusals) == 0
    error_message = "It is refused."
  }
}

run "changed_since" {
  command = plan

  variables {
    values = { name = "shop", gateway = 2 }
    now    = "4"
  }

  assert {
    condition     = strcontains(one(output.refusals), "cannot change gateway (was 1)")
    error_message = "It is not refused for that reason."
  }
}
