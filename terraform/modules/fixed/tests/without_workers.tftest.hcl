# Each letter is the id of a machine.

variables {
  values  = {}
  workers = 0
}

run "three" {
  variables {
    masters = 3
    ids     = { masters = ["a", "b", "c"], workers = [] }
    now     = "1"
  }

  assert {
    condition     = length(output.refusals) == 0
    error_message = "It is refused."
  }
}

run "one_replaced" {
  command = plan

  variables {
    masters = 3
    ids     = { masters = ["a", "x", "c"], workers = [] }
    now     = "2"
  }

  assert {
    condition     = strcontains(one(output.refusals), "deletes 1 of the nodes")
    error_message = "It is not refused for that reason."
  }
}
